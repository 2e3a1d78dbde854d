// Which crates and files each tier of the tests includes.

/** The crates whose tests run with optimisation. Of these, the quick tier runs only the tests of the gossip algorithms. */
const OPTIMISED = ['hearsay-proto', 'hearsay-sim', 'hearsay-fuzz', 'hearsay-explore']

/**
 * The crates of the quick tier. Cargo picks the features of dependencies by this selection, so the addon and the Rust tests share their
 * compiled crates only while both use it.
 */
export const QUICK_CRATES = [
  '--workspace',
  ...[...OPTIMISED, 'hearsay-bench'].flatMap((name) => ['--exclude', name]),
]

/** The crates whose tests need an optimised build. */
export const SIM_CRATES = OPTIMISED.flatMap((name) => ['-p', name])

/** Everything that the Rust tests and lints depend on: their sources, their settings, the files that they read, and their runner. */
export const RUST_INPUTS = [
  ...['crates', 'Cargo.toml', 'Cargo.lock', '.cargo', 'clippy.toml'],
  ...['__test__/state/fixtures/format-1', '.github/workflows/nightly.yml', 'docs/reference/options.md'],
  ...['.ci', 'scripts/test.mjs', 'scripts/test', 'scripts/build/tiers.mjs', 'scripts/build/tools.mjs'],
]

/** The directories whose tests need the shipped addon. */
const SHIPPED = ['system', 'package']

/** Files that cost seconds of CPU time for the edge cases of a feature. Another file tests that feature in the quick tier. */
const EDGE_CASES = [
  'cli/data',
  'cli/force-leave',
  'cli/input',
  'cli/keys-file',
  'cli/output',
  'cli/paused-member',
  'cli/restore',
  'cli/roster',
  'common/abort',
  'coordination/claim-routes',
  'coordination/last-voter',
  'coordination/roster-faults',
  'counters/ledger',
  'health/problems',
  'health/reached-limits',
  'integrations/better-auth-plugins',
  'integrations/differential/sessions',
  'integrations/differential/socket-io',
  'integrations/differential/socket-io-handlers',
  'integrations/differential/subscribers',
  'integrations/differential/ttls',
  'integrations/member-phases',
  'integrations/mqtt-limits',
  'integrations/mqtt-stop',
  'integrations/next-tags',
  'integrations/pubsub-replay',
  'integrations/rate-limit-deploy',
  'integrations/session-races',
  'integrations/socket-io-handlers',
  'integrations/socket-io-input',
  'integrations/socket-io-lifecycle',
  'integrations/socket-io-recovery',
  'members/exit',
  'messages/malformed/topics',
  'operation/http-input',
  'operation/slow-shutdown',
  'playground/playground',
  'repository/documented-commands',
  'tools/simulate',
]

/** The ava patterns of the simulations, of everything that only the full tier runs, and of the quick tier. */
export const SIM_FILES = ['__test__/simulation/**']
export const FULL_FILES = [
  ...SHIPPED.map((name) => `__test__/${name}/**`),
  ...SIM_FILES,
  ...EDGE_CASES.map((name) => `__test__/${name}.spec.ts`),
]
export const QUICK_FILES = ['__test__/**/*.spec.ts', ...FULL_FILES.map((pattern) => `!${pattern}`)]

/**
 * The files of the full tier that run one at a time. Each saturates the CPUs for seconds, and fails if its members stall. Those that raise
 * their priority for that reason would starve the members of other tests.
 */
export const SOLO_FILES = ['sizing/idle', 'deployed/service/deployment', 'lock-queue'].map(
  (name) => `__test__/system/${name}.spec.ts`,
)

/** Whether an argument of ava names a file or directory whose tests need the shipped addon. */
export const needsShippedAddon = (path) => SHIPPED.includes(/^[^!]*__test__[\\/](\w+)/.exec(path)?.[1])
