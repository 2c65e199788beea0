"""For steps that build on each other, and are each a test."""


class Progress:
    """Runs a generator that yields each step when it has passed."""

    def __init__(self, steps):
        self.passed = []
        self.error = AssertionError("the step has not run")
        try:
            self.passed.extend(steps)
        except Exception as error:  # noqa: BLE001 - `require` raises it
            self.error = error

    def require(self, step):
        """Fails with the step's own error, or with that of the earlier step that kept it from running."""
        if step not in self.passed:
            raise self.error
