// @ts-check
// Reads what `cargo test` prints.

/**
 * The tests whose own name starts with `slow_`. libtest's filters match substrings, so the tiers pass these names with `--exact`.
 *
 * @param {string} listing the output of `cargo test -- --list`
 * @returns {string[]} their full names
 */
export const slowTests = (listing) => [...new Set(listing.match(/^(?:\w+::)*slow_\w*(?=: test\r?$)/gm))]

/**
 * The tests of phi, Merkle trees, the ring, failure detection, rumors and anti-entropy, except `slow_*`.
 *
 * @param {string} listing the output of `cargo test -- --list`
 * @returns {string[]} their full names
 */
export const gossipTests = (listing) =>
  listing.match(
    /^(algorithms|membership::detector|replication::(rumors|sync))(::(?!slow_)\w+)+(?=: test\r?$)/gm,
  ) ?? []

/**
 * The run time of each test program. Cargo names the programs on stderr, and they report on stdout, in the same order.
 *
 * @param {string} output both streams
 * @returns {import('./report.mjs').Time[]}
 */
export function programTimes(output) {
  const programs = output.matchAll(
    /^ +(?:Running (?:unittests )?(\S+) \(.*?(\w+)-\w+(?:\.exe)?\)|Doc-tests (\w+))/gm,
  )
  const seconds = [...output.matchAll(/^test result: .* finished in ([\d.]+)s/gm)]
  return [...programs].map(([, source, program, documented], i) => ({
    name: documented === undefined ? `${source} (${program})` : `doc tests (${documented})`,
    seconds: Number(seconds[i]?.[1] ?? 0),
  }))
}

/**
 * A report for each failed test and each crashed test program: its name on the first line, and then the reason.
 *
 * @param {string} output both streams
 * @returns {{ tests: string[], crashes: string[] }}
 */
function failures(output) {
  const sections = output.matchAll(
    /^---- ([^\n]*) stdout ----\r?\n(.*?)(?=^---- [^\n]* stdout ----|^failures:)/gms,
  )
  // A test may print many lines before it panics.
  const tests = [...sections].map(([, name, text = '']) => {
    const reason = text.slice(Math.max(0, text.search(/^thread .* panicked at /m)))
    return `${name}\n${reason.replace(/^note: run with `RUST_BACKTRACE.*/m, '').trim()}`
  })
  const crashes = output.split(/^ +Running /m).flatMap((text) => {
    const [, status] = /process didn't exit successfully: `.*` \((.*)\)/.exec(text) ?? []
    const [, target] = /^error: test failed, to rerun pass `(.*)`/m.exec(text) ?? []
    if (status === undefined || target === undefined) return []
    const clues = text.match(
      /(thread '|fatal runtime error|memory allocation of |^test .*(FAILED|has been running)).*/gm,
    )
    return [`cargo test ${target}`, `the process exited with ${status}`, ...(clues ?? [])].join('\n')
  })
  return { tests, crashes }
}

/** @type {(output: string) => import('./report.mjs').Results} */
export function cargoResults(output) {
  const lines = [...output.matchAll(/^test result: .*?(\d+) passed; (\d+) failed; (\d+) ignored;/gm)]
  /** @type {(group: number) => number} */
  const sum = (group) => lines.reduce((total, counts) => total + Number(counts[group]), 0)
  const { tests, crashes } = failures(output)
  return {
    passed: sum(1),
    failed: sum(2) + crashes.length,
    skipped: sum(3),
    reports: [...tests, ...crashes],
    files: programTimes(output),
  }
}
