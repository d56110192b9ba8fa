"""Records a long, undisturbed run on the lab, and evaluates the recording afterwards."""
