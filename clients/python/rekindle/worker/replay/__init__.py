"""What a role's code sees, which must be the same on replay: messages, signals, time and the order of its tasks."""
