"""Programs, stores and clusters for all suites in Python. Each suite names `testkit/python` in its pyproject.toml."""
