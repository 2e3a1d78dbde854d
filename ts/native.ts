import { readdirSync } from 'node:fs'
// Import the whole module, because webpack replaces a `createRequire` that is imported by name.
import Module from 'node:module'
import { join, resolve } from 'node:path'
import type * as Binding from '../native/hearsay.cjs'
import { causeMessages, explainBundled, explainLoadFailure, type Platform } from './addon/platform.ts'
import { attempt, HearsayError } from './common/errors.ts'
import { version } from './common/version.ts'
import { findInstallation, runningFile } from './installation.ts'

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
  let addon: typeof Binding
  try {
    addon = requireAddon()
  } catch (cause) {
    if (cause instanceof HearsayError) throw cause
    const text = explainLoadFailure(currentPlatform(), cause, attempt(builtPlatforms))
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
function requireAddon(): typeof Binding {
  const ownPath = process.env.HEARSAY_ADDON_PATH?.trim()
  if (ownPath) return requireBinary(ownPath)
  const root = findInstallation()
  if (root === undefined) throw new HearsayError('ERR_HEARSAY_ADDON', explainBundled(runningFile()))
  return Module.createRequire(join(root, 'dist', 'index.cjs'))('../native/hearsay.cjs') as typeof Binding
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

/** The platform of this process, for the message of a failed load. */
function currentPlatform(): Platform {
  const { platform: os, arch } = process
  if (os !== 'linux') return { os, arch, libc: null, glibc: null }
  // Without `excludeNetwork`, the report does a reverse DNS lookup for each socket, which can be slow.
  const report = Object.assign(process.report, { excludeNetwork: true }).getReport()
  const glibc = (report as { header: { glibcVersionRuntime?: string } }).header.glibcVersionRuntime ?? null
  return { os, arch, libc: glibc === null ? 'musl' : 'glibc', glibc }
}
