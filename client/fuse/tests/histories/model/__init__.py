"""File systems in memory that keep the promises of the manual, and know nothing else of Millpond."""
