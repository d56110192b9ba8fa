"""One handler module per API key. The directory listing is the support matrix."""
