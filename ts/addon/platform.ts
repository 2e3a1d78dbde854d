import { isError } from '../common/errors.ts'

/** The platform of this process, for which the addon needs a binary. */
export interface Platform {
  /** The value of `process.platform`. */
  readonly os: string
  /** The value of `process.arch`. */
  readonly arch: string
  /** The C library of this Node.js. Null if the system is not Linux. */
  readonly libc: 'glibc' | 'musl' | null
  /** Version of the running glibc; null without glibc. */
  readonly glibc: string | null
}

/** The platforms with a prebuilt binary. Each has its own package: see {@link packageOf}. */
export const PREBUILT_PLATFORMS: readonly string[] = [
  'linux-x64-gnu',
  'linux-arm64-gnu',
  'linux-x64-musl',
  'linux-arm64-musl',
  'darwin-x64',
  'darwin-arm64',
  'win32-x64-msvc',
  'win32-arm64-msvc',
]

/**
 * Returns the suffix of the npm package for a platform, such as `linux-x64-musl`, whether or not that package
 * exists.
 */
export function packageSuffixOf({ os, arch, libc }: Platform): string {
  if (os === 'linux') return `${os}-${arch}-${libc === 'musl' ? 'musl' : 'gnu'}`
  return os === 'win32' ? `${os}-${arch}-msvc` : `${os}-${arch}`
}

/** The library's name in its npm scope. */
export const SCOPED_NAME = '@hearsay-gossip/hearsay'

/**
 * Returns the name of the npm package with the binary for a platform suffix. The name is scoped, because
 * npm's spam filter rejects new unscoped names of this form.
 */
export const packageOf = (suffix: string): string => `${SCOPED_NAME}-${suffix}`

/** Formats a platform, as in `linux-x64 (glibc 2.36)`. */
export function platformName({ os, arch, libc, glibc }: Platform): string {
  if (libc === null) return `${os}-${arch}`
  return `${os}-${arch} (${glibc === null ? libc : `${libc} ${glibc}`})`
}

/**
 * The distinct first lines of an error's message and of its causes, root cause first. Messages about
 * WebAssembly are omitted.
 */
export function causeMessages(error: unknown): string[] {
  const found: string[] = []
  for (let at = error; isError(at) && found.length < 16; at = at.cause) {
    const line = at.message.split('\n', 1)[0]?.trim() ?? ''
    if (line !== '' && !/wasi|wasm|npm\/cli\/issues/i.test(line) && !found.includes(line)) found.push(line)
  }
  return found.reverse()
}

/**
 * Explains why the addon could not be loaded, and how to fix that. `builtFor` has the platform suffixes of the
 * binaries inside the package, which only a build from source has.
 */
export function explainLoadFailure(
  platform: Platform,
  error: unknown,
  builtFor: readonly string[] = [],
): string {
  const suffix = packageSuffixOf(platform)
  const why = causeMessages(error)
  const begin = `the native addon cannot be loaded on ${platformName(platform)}: `
  const tried = why.length === 0 ? '' : ` (tried: ${why.join('; ')})`
  if (!PREBUILT_PLATFORMS.includes(suffix)) {
    return `${begin}there is no binary for this platform, only for ${PREBUILT_PLATFORMS.join(', ')}${tried}`
  }
  if (why.some((line) => /loading addons is disabled/.test(line))) {
    return `${begin}Node.js forbids addons; with --permission add --allow-addons, which also lets hearsay use sockets and files without --allow-net or --allow-fs-write${tried}`
  }
  const missing = why.every((line) => line.startsWith('Cannot find module'))
  const rebuild = 'as docs/production/toolchains.md#building-for-a-container in the hearsay package shows'
  if (builtFor.includes(suffix) && why.some((line) => /GLIBC_[\d.]+' not found/.test(line))) {
    return `${begin}this copy of hearsay was built with a newer glibc; build it for this system, ${rebuild}${tried}`
  }
  if (missing && builtFor.length > 0 && !builtFor.includes(suffix)) {
    return `${begin}this copy of hearsay was built only for ${builtFor.join(', ')}; build it for ${suffix}, ${rebuild}${tried}`
  }
  return missing
    ? `${begin}the package ${packageOf(suffix)} is not installed; reinstall without --omit=optional, and delete the lock file first if it was written on another platform; in a clone, run "npm run setup"${tried}`
    : `${begin}the binary ${packageOf(suffix)} is installed but does not load${tried}`
}

/** Explains why hearsay cannot load its addon from inside `bundle`, and how to fix that. */
export function explainBundled(bundle: string | undefined): string {
  const where = bundle === undefined ? 'a bundle' : bundle
  return `the native addon cannot be loaded: hearsay was bundled into ${where}, and a bundle cannot hold a native addon. Leave hearsay out of the bundle (esbuild --external:hearsay; webpack externals: { hearsay: 'commonjs hearsay' }; Rollup and Vite external: ['hearsay']; Next.js serverExternalPackages: ['hearsay']; Nitro 3 traceDeps: ['hearsay']) and install it where the program runs, or set HEARSAY_ADDON_PATH to its binary`
}
