"""A section is a function from a `Setup` to rows. Its docstring is its heading in the report."""
