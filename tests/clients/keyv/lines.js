// A reporter for Vitest: a line a test, as tests/clients/test_clients.py reads them.
export default class Lines {
  onTestCaseResult(test) {
    const { state, errors } = test.result();
    console.log(state === "passed" ? `ok - ${test.fullName}` : `not ok - ${test.fullName}: ${errors?.[0]?.message ?? state}`);
  }

  onTestRunEnd(modules, unhandled) {
    for (const error of [...modules.flatMap((module) => module.errors()), ...unhandled]) console.log(`not ok - the suite: ${error.message}`);
  }
}
