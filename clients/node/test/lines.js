// Reports a line a test, as tests/clients/test_clients.py reads them.

/** @param {AsyncIterable<any>} events */
export default async function* lines(events) {
  for await (const { type, data } of events) {
    if (data?.details?.type === "suite") continue;
    if (type === "test:pass" && (data.skip || data.todo)) yield `SKIPPED ${data.name}\n`;
    else if (type === "test:pass") yield `ok - ${data.name}\n`;
    if (type === "test:fail") yield `not ok - ${data.name}: ${String(data.details.error.cause ?? data.details.error).replaceAll("\n", " ")}\n`;
  }
}
