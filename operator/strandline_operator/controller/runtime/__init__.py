"""Runs the controllers: it observes the store and the brokers, schedules decisions, and applies their actions."""
