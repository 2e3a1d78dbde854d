// The steps of a release, in their order. scripts/release/README.md tells when a person runs which.
//
//   node scripts/release/main.mjs version VERSION                 writes a new version into all files that contain it
//   node scripts/release/main.mjs published                       from now on the documentation installs hearsay from npm
//   node scripts/release/main.mjs check [TAG]                     one version everywhere; with the tag v<version> also what a release needs
//   node scripts/release/main.mjs pack --binaries DIR --into DIR  all eight files are what they are named, none is too large; packs nine tarballs
//   node scripts/release/main.mjs publish --into DIR [--dry-run]  platforms first, the library last; what is there already is left
//
// `publish` can be run again after any end. `pack --rehearsal` packs also if binaries are missing or not fit for a release, and says so.
import { readdirSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { ROOT, run, temporary, tools } from '../build/tools.mjs'
import { faultsOf, inspect } from './binaries/inspect.mjs'
import { packageOf, TARGETS } from './binaries/targets.mjs'
import { differing, write } from './install-texts.mjs'
import { pack, stage } from './stage.mjs'
import { headingOf, setVersion, versionFaults } from './version.mjs'

const text = (name) => readFileSync(join(ROOT, name), 'utf8')
const manifest = JSON.parse(text('package.json'))

/** What a published package would say wrongly for good. */
function staleTexts() {
  const wrong = []
  const old = differing('after')
  if (old.length > 0)
    wrong.push(
      `run \`node scripts/release/main.mjs published\`: ${old.join(', ')} say that hearsay is not on npm`,
    )
  if (headingOf(manifest.version)?.includes('unreleased'))
    wrong.push(`CHANGELOG.md still calls ${manifest.version} unreleased`)
  return wrong
}

/** Checks that all files have one version. With a tag, the texts are checked, too. */
function check(tag) {
  const wrong = versionFaults()
  if (tag !== undefined) {
    if (tag !== `v${manifest.version}`) wrong.push(`the tag is ${tag}, package.json says ${manifest.version}`)
    wrong.push(...staleTexts())
  }
  if ('optionalDependencies' in manifest)
    wrong.push('package.json has optionalDependencies before the release')
  return wrong
}

/** Lists what is wrong with the eight files. */
function binaryFaults(binaries) {
  const wrong = []
  for (const target of TARGETS) {
    const name = `hearsay.${target.suffix}.node`
    try {
      const found = faultsOf(inspect(readFileSync(join(binaries, name))), target)
      wrong.push(...found.map((fault) => `${name} ${fault}`))
    } catch {
      wrong.push(`${name} is missing`)
    }
  }
  return wrong
}

async function packAll(binaries, into, isRehearsal) {
  const faults = binaryFaults(binaries)
  if (isRehearsal) for (const fault of faults) console.log(fault)
  const wrong = [...staleTexts(), ...(isRehearsal ? [] : faults)]
  if (wrong.length > 0) return wrong
  const { root, platforms } = await stage(temporary('release'), binaries)
  const packed = await pack([...platforms.map((platform) => platform.folder), root], into)
  for (const { file, unpackedSize } of packed) console.log(`${unpackedSize} B unpacked ${file}`)
  return []
}

/** Whether the registry has this version. A warning of npm on stderr says nothing about that. */
async function isPublished(spec, version) {
  const { stdout } = await run([...tools.npm, 'view', spec, 'version'], { quiet: true })
  return stdout.trim() === version
}

async function publish(from, dry) {
  const { release, version } = manifest
  const names = [...TARGETS.map(({ suffix }) => packageOf(suffix)), release.name]
  const fileOf = (one) => `${one.replace('@', '').replace('/', '-')}-${version}.tgz`
  const files = readdirSync(from)
  const missing = names.map(fileOf).filter((file) => !files.includes(file))
  if (missing.length > 0) return [`${from} lacks ${missing.join(', ')}`]
  // npm signs where a package comes from only if the run of a workflow vouches for it.
  const signed = process.env.ACTIONS_ID_TOKEN_REQUEST_URL === undefined ? [] : ['--provenance']
  const how = [...(dry ? ['--dry-run'] : signed), ...(version.includes('-') ? ['--tag', 'next'] : [])]
  for (const one of names) {
    const [file, spec] = [fileOf(one), `${one}@${version}`]
    if (await isPublished(spec, version)) {
      console.log(`${spec} is published already`)
      continue
    }
    // npm asks for the second factor when a person publishes.
    const { code } = await run([...tools.npm, 'publish', join(from, file), '--access', 'public', ...how], {
      asks: true,
    })
    // The answer to an earlier attempt may have been lost.
    if (code !== 0 && !(await isPublished(spec, version)))
      return [`${spec} was not published; run again: what is there is left alone`]
    console.log(`${spec} ${dry ? 'can be' : 'is'} published`)
  }
  return []
}

async function main() {
  const { values, positionals } = parseArgs({
    options: {
      binaries: { type: 'string' },
      into: { type: 'string' },
      'dry-run': { type: 'boolean', default: false },
      rehearsal: { type: 'boolean', default: false },
    },
    allowPositionals: true,
  })
  const [verb, given] = positionals
  const { binaries, into } = values
  if (verb === 'version' && given) return setVersion(given)
  if (verb === 'published') {
    write('after')
    return []
  }
  if (verb === 'check') return check(given)
  if (verb === 'pack' && binaries && into) return packAll(resolve(binaries), resolve(into), values.rehearsal)
  if (verb === 'publish' && into) return publish(resolve(into), values['dry-run'])
  return [
    'usage: version VERSION | published | check [TAG] | pack --binaries DIR --into DIR | publish --into DIR [--dry-run]',
  ]
}

if (import.meta.main) {
  const wrong = await main()
  for (const fault of wrong) console.error(fault)
  if (wrong.length === 0) console.log('ok')
  process.exitCode = wrong.length === 0 ? 0 : 1
}
