"""AI agents: a tool loop without a framework, and one agent for each of two libraries."""
