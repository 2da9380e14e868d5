"""What only old cluster versions and old backups need. Nothing outside imports it."""
