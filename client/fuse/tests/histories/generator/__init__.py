"""Random histories: processes do small jobs side by side, and events come in between."""
