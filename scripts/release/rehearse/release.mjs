// A whole release in a new clone: what a person does before it, the nine packages, a registry on loopback, a publication that breaks off and
// goes on, installations with all package managers, the same under a scoped name, and the next version.
import { spawn } from 'node:child_process'
import { copyFileSync, existsSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { installPackages, must, ROOT, tools } from '../../build/tools.mjs'
import { date, lendPackages, makeClone } from './clone.mjs'
import { FETCHED, managers, programOf, tryManager } from './managers.mjs'
import { startRegistry } from './registry.mjs'

const SCOPED = '@hearsay-gossip/hearsay'
const BINARIES = join(ROOT, '.cache', 'binaries', 'out')

/**
 * @param {string} folder is emptied, but for what was fetched from npm
 * @param {(ok: boolean, text: string) => void} say
 */
export async function rehearseRelease(folder, say) {
  const clone = join(folder, 'clone')
  const tarballs = join(folder, 'tarballs')
  const fetched = join(folder, 'fetched')
  for (const name of ['tarballs', 'registry', 'applications'])
    rmSync(join(folder, name), { recursive: true, force: true })
  const release = (...args) =>
    must([process.execPath, 'scripts/release/main.mjs', ...args], { cwd: clone, env: npm })
  const version = () => JSON.parse(readFileSync(join(clone, 'package.json'), 'utf8')).version
  const wanted = Object.entries(FETCHED).map(([name, range]) => `${name}@${range}`)
  await installPackages(fetched, wanted, '--ignore-scripts', '--prefer-offline')
  const registry = await startRegistry(programOf(fetched, 'verdaccio', 'verdaccio'), join(folder, 'registry'))
  const npm = { npm_config_userconfig: registry.settings, npm_config_registry: registry.url }
  try {
    await makeClone(clone)
    lendPackages(clone)
    const build = [process.execPath, 'scripts/build/setup.mjs', '--prepare']
    await must(build, { cwd: clone, env: { HEARSAY_BUILT: ROOT } })
    await release('check', `v${version()}`)
    say(true, `${version()}: versions and texts are those of a release`)

    await packIn(clone, tarballs, release, say)
    await release('publish', '--into', tarballs, '--dry-run')
    const before = await publishUntil(4, clone, tarballs, npm)
    await release('publish', '--into', tarballs, '--dry-run')
    const rest = await release('publish', '--into', tarballs)
    const left = rest.match(/ is published already$/gm)?.length ?? 0
    say(
      left >= before && left < 9,
      `broke off after ${before} packages, left ${left} alone and published the others`,
    )
    const application = (name) => join(folder, 'applications', name.replaceAll(/\W+/g, '-'))
    const tryAll = async (only, specifier = `hearsay@${version()}`) => {
      for (const [name, how] of Object.entries(managers(fetched, registry.url, specifier))) {
        if (only !== undefined && name !== only) continue
        const { wrong, binaries } = await tryManager(application(name), how)
        say(
          wrong === undefined,
          `${name} installs ${specifier} (${binaries.join(', ') || 'binary in its cache'})${wrong ? `:\n${wrong}` : ''}`,
        )
      }
    }
    await tryAll()

    const rename = async (name) => {
      await must([...tools.npm, 'pkg', 'set', `release.name=${name}`], { cwd: clone })
      await release('published')
    }
    await rename(SCOPED)
    await release('check', `v${version()}`)
    rmSync(tarballs, { recursive: true })
    await packIn(clone, tarballs, release, say)
    await release('publish', '--into', tarballs)
    await tryAll(undefined, `hearsay@npm:${SCOPED}@${version()}`)
    await rename('hearsay')

    const [major, minor, patch] = version().split('.').map(Number)
    await release('version', [major, minor, patch + 1].join('.'))
    date(clone)
    await release('check', `v${version()}`)
    // The binary says its version, so it is built again.
    for (const name of readdirSync(join(clone, 'native')).filter((file) => file.endsWith('.node')))
      rmSync(join(clone, 'native', name))
    // Only its version matters here, so the build skips most optimisation.
    const quickly = { CARGO_PROFILE_LOCAL_OPT_LEVEL: '0', CARGO_PROFILE_LOCAL_LTO: 'off' }
    await must(build, { cwd: clone, env: { ...quickly, CARGO_TARGET_DIR: join(folder, 'target') } })
    rmSync(tarballs, { recursive: true })
    await packIn(clone, tarballs, release, say)
    await release('publish', '--into', tarballs)
    await tryAll('npm')
  } finally {
    registry.stop()
  }
}

/** Packs with the binary of this machine and those of `npm run release:binaries`. */
async function packIn(clone, tarballs, release, say) {
  const others = existsSync(BINARIES) ? readdirSync(BINARIES) : []
  for (const name of others)
    if (!existsSync(join(clone, 'native', name)))
      copyFileSync(join(BINARIES, name), join(clone, 'native', name))
  const real = readdirSync(join(clone, 'native')).filter((name) => name.endsWith('.node')).length
  await release('pack', '--rehearsal', '--binaries', 'native', '--into', tarballs)
  const packed = readdirSync(tarballs).length
  say(
    packed === 9,
    `packed ${packed} packages, ${real} of 8 with a binary (npm run release:binaries builds the others)`,
  )
}

/** Begins to publish and kills that once so many packages are there. Returns their number. */
function publishUntil(count, clone, tarballs, env) {
  return new Promise((resolve, reject) => {
    const child = spawn(process.execPath, ['scripts/release/main.mjs', 'publish', '--into', tarballs], {
      cwd: clone,
      env: { ...process.env, ...env },
      stdio: ['ignore', 'pipe', 'ignore'],
    })
    let text = ''
    const published = () => text.match(/ is published$/gm)?.length ?? 0
    child.stdout.on('data', (data) => {
      text += data
      if (published() >= count) child.kill('SIGKILL')
    })
    child.on('error', reject)
    child.on('close', () => resolve(published()))
  })
}
