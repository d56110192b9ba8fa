"""Users and tenants: their passwords, ACLs, quotas and group configs. Start with `controller`."""
