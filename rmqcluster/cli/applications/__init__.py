"""Commands that connect to the brokers as an application does."""
