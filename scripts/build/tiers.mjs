// What the quick tier of the tests includes. The full tier includes everything.

/**
 * The crates of the quick tier. Cargo picks the features of dependencies by this selection, so the addon and the Rust tests share their
 * compiled crates only while both use it.
 */
export const QUICK_CRATES = [
  '--workspace',
  ...['sim', 'fuzz', 'explore', 'bench'].flatMap((name) => ['--exclude', `hearsay-${name}`]),
]

/** The directories that only the full tier runs, because their tests are slow or need the shipped addon. */
const FULL_ONLY = ['system', 'package']

/** The ava patterns of the quick tier. */
export const QUICK_FILES = ['__test__/**/*.spec.ts', ...FULL_ONLY.map((name) => `!__test__/${name}/**`)]

/** Whether an argument of ava names a file or directory that only the full tier runs. */
export const needsShippedAddon = (path) => FULL_ONLY.includes(/^[^!]*__test__[\\/](\w+)/.exec(path)?.[1])
