// A reporter for node:test that prints each test's outcome as a line of JSON, for test_released.py.

/** @param {AsyncIterable<any>} events */
export default async function* outcomes(events) {
  let errors = "";
  for await (const { type, data } of events) {
    if (type === "test:stderr") errors += data.message;
    if (type !== "test:pass" && type !== "test:fail") continue;
    if (data.skip === "test name does not match pattern") continue;
    const { error, type: kind } = data.details;
    // A suite counts only for a failure of its own, as in a hook.
    if (kind === "suite" && (!error || error.failureType === "subtestsFailed")) continue;
    // A file that cannot be loaded is reported as a test, and only its output says why.
    const output = data.name.endsWith(".test.js") ? errors : "";
    const failure = error ? `${error.cause ?? error} ${output}`.replace(/\s+/g, " ").trim() : null;
    yield `${JSON.stringify({ name: data.name, failure, is_skipped: Boolean(data.skip || data.todo) })}\n`;
  }
}
