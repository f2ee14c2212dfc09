"""`rekindle mcp`: an external role, or the workflows of an app, as an MCP server. Needs the extra `rekindle[mcp]`."""
