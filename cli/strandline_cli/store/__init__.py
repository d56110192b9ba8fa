"""Access to the data directory and the cluster store of `strandline dev`, shared by the commands and the console."""
