"""What a step is given: digests for its signature, previews, and the watch for the changes that it makes."""
