"""What only the logs of old cluster versions and old backups need."""
