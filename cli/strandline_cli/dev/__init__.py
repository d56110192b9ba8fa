"""`strandline dev`: a cluster on one machine, with the controller and a supervisor for the broker processes."""

# A supervisor sets this to its own pid. The broker then stops when the supervisor exits, even if it was killed.
SUPERVISOR_VARIABLE = "_STRANDLINE_SUPERVISOR"
