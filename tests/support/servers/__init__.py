"""Real servers of other makers: NATS, PostgreSQL and S3."""
