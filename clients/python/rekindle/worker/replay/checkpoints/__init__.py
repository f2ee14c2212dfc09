"""What a checkpoint saves, and how a restored role returns to it."""
