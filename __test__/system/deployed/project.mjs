// Installs and builds the application of a scenario.
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import {
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { installPackages, must, ROOT } from '../../../scripts/build/tools.mjs'
import { countStarts } from './starts.mjs'

export const NO_TELEMETRY = { NEXT_TELEMETRY_DISABLED: '1', NUXT_TELEMETRY_DISABLED: '1' }

/** Why the scenarios cannot run on this platform, or undefined if they can. */
export const OBSTACLE =
  process.platform === 'win32' ? 'a rolling update needs SIGTERM, which Windows lacks' : undefined

/**
 * Packs the built library into a directory, and returns the tarball's path.
 *
 * @param {string} directory
 */
export async function packInto(directory) {
  const name = await must([process.execPath, join(ROOT, 'scripts/release/pack.mjs'), directory])
  return join(directory, name.trim())
}

/**
 * The names of the packages that are installed in a project.
 *
 * @param {string} project
 */
function packagesIn(project) {
  const list = (path = '') =>
    readdirSync(join(project, 'node_modules', path)).filter((one) => !one.startsWith('.'))
  return list().flatMap((name) => (name.startsWith('@') ? list(name).map((one) => `${name}/${one}`) : [name]))
}

/**
 * The versions of the packages that a project depends on directly.
 *
 * @param {string} project
 * @returns {Map<string, string>}
 */
export function versionsIn(project) {
  const manifest = (...path) => JSON.parse(readFileSync(join(project, ...path, 'package.json'), 'utf8'))
  return new Map(
    Object.keys(manifest().dependencies).map((name) => [name, manifest('node_modules', name).version]),
  )
}

/**
 * Makes the repository's packages resolvable from all projects below `root`. The dependencies of the project `hosts` take their place.
 *
 * @param {string} root
 * @param {string} [hosts]
 */
export function linkDevDependencies(root, hosts) {
  const owners = new Map(packagesIn(ROOT).map((name) => [name, ROOT]))
  if (hosts !== undefined) for (const name of versionsIn(hosts).keys()) owners.set(name, hosts)
  rmSync(join(root, 'node_modules'), { recursive: true, force: true })
  for (const [name, owner] of owners) {
    const link = join(root, 'node_modules', name)
    mkdirSync(dirname(link), { recursive: true })
    symlinkSync(join(owner, 'node_modules', name), link, 'junction')
  }
}

/**
 * Installs packages, unless an earlier run has installed the same ones in this directory.
 *
 * @param {string} directory
 * @param {string[]} packages
 * @param {string[]} flags of npm
 */
export async function installOnce(directory, packages, flags) {
  const [record, wanted] = [join(directory, 'node_modules/.installed'), [...packages, ...flags].join('\n')]
  if (existsSync(record) && readFileSync(record, 'utf8') === wanted) return
  rmSync(directory, { recursive: true, force: true })
  await installPackages(directory, packages, ...flags, '--ignore-scripts')
  writeFileSync(record, wanted)
}

/**
 * Installs a version of Node.js from npm, and returns the path of its executable.
 *
 * @param {string} directory
 * @param {string | number} version
 */
export async function installNode(directory, version) {
  // The package `node` gets its executable by an install script, so it is taken from the package for this platform.
  const os = process.platform === 'win32' ? 'win' : process.platform
  const name = `${os === 'darwin' && process.arch === 'arm64' ? 'node-bin' : 'node'}-${os}-${process.arch}`
  await installOnce(directory, [`${name}@${version}`], [])
  return join(directory, 'node_modules', name, os === 'win' ? 'bin/node.exe' : 'bin/node')
}

export async function createProject(directory, tarball, scenario) {
  // Peers come from the linked packages: a second copy of yjs or graphql would break their hosts.
  const { packages = [], installFlags = ['--legacy-peer-deps'], files, build } = scenario
  if (packages.length > 0) await installOnce(directory, packages, [...installFlags, '--prefer-offline'])
  const library = join(directory, 'node_modules/hearsay')
  rmSync(library, { recursive: true, force: true })
  for (const name of existsSync(directory) ? readdirSync(directory) : [])
    if (!/^(node_modules|package.*json)$/.test(name)) rmSync(join(directory, name), { recursive: true })
  mkdirSync(library, { recursive: true })
  await must(['tar', '-xzf', tarball, '--strip-components=1'], { cwd: library })
  cpSync(new URL('./agent.mjs', import.meta.url), join(directory, 'agent.mjs'))
  cpSync(join(ROOT, '__test__/support/calls.mjs'), join(directory, 'calls.mjs'))
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true })
    writeFileSync(join(directory, name), text)
  }
  if (build === undefined) return
  // First as in a Dockerfile, and then as on a server, where a member of the build would join the running cluster.
  const server = { HEARSAY_KEYS: randomBytes(32).toString('base64'), HEARSAY_BIND: '127.0.0.1:0' }
  for (const secrets of [{ HEARSAY_KEYS: undefined }, server]) {
    const starts = countStarts(directory, `${basename(directory)}-build`)
    await must([process.execPath, ...build], {
      cwd: directory,
      env: { ...NO_TELEMETRY, ...secrets, ...starts.env },
    })
    assert.equal(starts.count(), 0, 'the build started members')
  }
}

/** Compiles a TypeScript listing as a NestJS project does, with decorator metadata. */
export async function compile(source) {
  const { default: ts } = await import('typescript')
  const compilerOptions = {
    target: 'es2022',
    module: 'es2022',
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
  }
  return ts.transpileModule(source, { compilerOptions }).outputText
}
