"""`strandline dev`: a cluster on one machine, with the controller and a supervisor for the broker processes."""
