"""The data that releases have stored: how it is recorded, and the checks that a build continues from it."""
