"""What consumer groups (KIP-848) and share groups have in common: epochs, members and server-side assignment."""
