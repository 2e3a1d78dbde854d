import { closeSync, openSync, readdirSync, readSync } from 'node:fs'
// Import the whole module, because webpack replaces a `createRequire` that is imported by name.
import Module from 'node:module'
import { join, resolve } from 'node:path'
import type * as Binding from '../native/hearsay.cjs'
import {
  causeMessages,
  explainBundled,
  explainLoadFailure,
  type Libc,
  type LibcReport,
  libcOfExecutable,
  libcOfReport,
  type Platform,
  packageOf,
} from './addon/platform.js'
import { attempt, HearsayError } from './common/errors.js'
import { version } from './common/version.js'
import { findInstallation, runningFile } from './installation.js'

export type {
  BlockedLoops,
  NativeCluster,
  NativeMerkle,
  NativeMerkleComparison,
  NativePhi,
  NativeRing,
  NativeSimulation,
  NativeUsage,
  PhiSettings,
  RingEntry,
  RingTable,
  RoundStatus,
  ScannedUsage,
  SeedCensus,
  SimulationSettings,
  StartOptions,
  TapMessage,
  TapNode,
  TapPacket,
  TapRange,
  TapRumor,
} from '../native/hearsay.cjs'

let loadedAddon: typeof Binding | undefined

/** The native addon, loaded at the first call. */
export function binding(): typeof Binding {
  loadedAddon ??= loadAddon()
  return loadedAddon
}

function loadAddon(): typeof Binding {
  const libc = process.platform === 'linux' ? executableLibc() : null
  let addon: typeof Binding
  try {
    addon = requireAddon(libc)
  } catch (cause) {
    if (cause instanceof HearsayError) throw cause
    const text = explainLoadFailure(currentPlatform(libc), cause, attempt(builtPlatforms))
    throw new HearsayError('ERR_HEARSAY_ADDON', text, { cause })
  }
  // The loader that napi-rs generates obeys NAPI_RS_NATIVE_LIBRARY_PATH, which may be meant for another addon.
  if (typeof addon.nativeVersion !== 'function') {
    const text = "the loaded native addon is not hearsay's; set HEARSAY_ADDON_PATH to hearsay's binary"
    throw new HearsayError('ERR_HEARSAY_ADDON', text)
  }
  const found = addon.nativeVersion()
  if (found === version()) return addon
  const text = `the native addon is version ${found}, hearsay is ${version()}; reinstall`
  throw new HearsayError('ERR_HEARSAY_ADDON', text)
}

/** Loads the binary that the environment names, or else that of the installed package. */
function requireAddon(libc: Libc | null): typeof Binding {
  const ownPath = process.env.HEARSAY_ADDON_PATH?.trim()
  if (ownPath) return requireBinary(ownPath)
  const root = findInstallation()
  if (root !== undefined) {
    const require = Module.createRequire(join(root, 'dist', 'index.cjs'))
    return loadMusl(require, libc) ?? (require('../native/hearsay.cjs') as typeof Binding)
  }
  throw new HearsayError('ERR_HEARSAY_ADDON', explainBundled(runningFile()))
}

/** Loads the binary that `HEARSAY_ADDON_PATH` names. A relative path starts at the working directory. */
function requireBinary(path: string): typeof Binding {
  try {
    return Module.createRequire(process.execPath)(resolve(path)) as typeof Binding
  } catch (cause) {
    const text = `the native addon cannot be loaded from HEARSAY_ADDON_PATH: ${causeMessages(cause).join('; ')}`
    throw new HearsayError('ERR_HEARSAY_ADDON', text, { cause })
  }
}

/** The platform suffixes of the binaries inside the installed package. */
function builtPlatforms(): string[] {
  const root = findInstallation()
  const files = root === undefined ? [] : readdirSync(join(root, 'native'))
  return files.flatMap((file) => /^hearsay\.([\w-]+)\.node$/.exec(file)?.[1] ?? [])
}

/**
 * Loads the musl build of the addon if Node.js is linked against musl and that build is installed. The loader
 * that napi-rs generates checks the system's C library instead, so it picks the wrong build for a musl
 * Node.js on a glibc system.
 */
function loadMusl(require: NodeJS.Require, libc: Libc | null): typeof Binding | undefined {
  if (libc !== 'musl') return undefined
  const suffix = `linux-${process.arch}-musl`
  for (const name of [`../native/hearsay.${suffix}.node`, packageOf(suffix)]) {
    try {
      require.resolve(name)
    } catch {
      continue
    }
    return require(name) as typeof Binding
  }
  return undefined
}

/** The C library that this Node.js is linked against; null if it cannot be determined. */
function executableLibc(): Libc | null {
  const head = Buffer.alloc(4096)
  let length = 0
  try {
    const file = openSync(process.execPath, 'r')
    try {
      length = readSync(file, head, 0, head.length, 0)
    } finally {
      closeSync(file)
    }
  } catch {
    // The executable is unreadable, so fall back to the diagnostic report.
  }
  const libc = libcOfExecutable(process.execPath, head.toString('latin1', 0, length))
  return libc ?? libcOfReport(diagnosticReport())
}

function diagnosticReport(): LibcReport {
  // Without `excludeNetwork`, the report does a reverse DNS lookup for each socket, which can be slow.
  const report = process.report as typeof process.report & { excludeNetwork?: boolean }
  const before = report.excludeNetwork
  report.excludeNetwork = true
  try {
    return report.getReport() as LibcReport
  } finally {
    report.excludeNetwork = before ?? false
  }
}

function currentPlatform(libc: Libc | null): Platform {
  const glibc = libc === 'glibc' ? (diagnosticReport().header?.glibcVersionRuntime ?? null) : null
  return { os: process.platform, arch: process.arch, libc, glibc }
}
