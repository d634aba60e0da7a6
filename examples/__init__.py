"""The example apps of docs/http.md."""
