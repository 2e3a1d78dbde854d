// `npm run release:notices` writes LICENSE-THIRD-PARTY: the licences of all crates that are compiled into the binaries, and of the npm
// packages that are bundled into `dist`. It comes with the library and with each binary.
//
//   node scripts/release/notices.mjs --sbom FILE     writes an SBOM of them in place of that (CycloneDX, JSON)
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { BUNDLED, bundledPackages } from '../build/bundled.mjs'
import { must, ROOT, tools } from '../build/tools.mjs'
import { TARGETS } from './binaries/targets.mjs'

/** The packages of these crates lack a licence file. The repository that they come from has one for all, as has its npm package. */
const ELSEWHERE = {
  napi: 'node_modules/@napi-rs/cli/LICENSE',
  'napi-sys': 'node_modules/@napi-rs/cli/LICENSE',
}

const cargo = (...args) => must([...tools.cargo, ...args, '--locked', '--quiet'])

/**
 * The crates of others that are compiled into at least one of the binaries, in the order of their names. `needs` are the crates among
 * them that a crate uses; `direct` those that the crates of this repository use.
 */
async function compiledIn() {
  const targets = TARGETS.flatMap(({ triple }) => ['--target', triple])
  const edges = ['--edges', 'normal,no-proc-macro', '--prefix', 'none', '--format', '{p}']
  const tree = await cargo('tree', '--package', 'hearsay-addon', ...edges, ...targets)
  const found = new Set(
    [...tree.matchAll(/^(\S+) v(\S+)/gm)].map(([, name, version]) => `${name} ${version}`),
  )
  const { packages, resolve: graph } = JSON.parse(await cargo('metadata', '--format-version=1'))
  const used = packages.filter(({ name, version }) => found.has(`${name} ${version}`))
  const others = new Map(used.filter(({ source }) => source !== null).map((crate) => [crate.id, crate]))
  const own = new Set(used.filter(({ source }) => source === null).map(({ id }) => id))
  const needs = (ids) => {
    const edges = graph.nodes.filter(({ id }) => ids.has(id)).flatMap(({ deps }) => deps)
    const normal = edges.filter(({ dep_kinds }) => dep_kinds.some(({ kind }) => kind === null))
    return [...new Set(normal.map(({ pkg }) => others.get(pkg)).filter((crate) => crate !== undefined))]
  }
  const crates = [...others.values()].map((crate) => ({ ...crate, needs: needs(new Set([crate.id])) }))
  return { crates, direct: needs(own) }
}

/** The npm packages that are bundled into `dist`, with the fields of a crate. */
const bundledIn = () =>
  [...bundledPackages()].map(([name, locked]) => ({
    ...locked,
    name,
    manifest_path: join(ROOT, 'node_modules', name, 'package.json'),
  }))

/** The licence texts of a crate or npm package. Of several licences to choose from, the first in this order applies. */
function textsOf({ name, license, manifest_path }) {
  const folder = dirname(manifest_path)
  const files = readdirSync(folder).filter((file) => /^(un)?licen[cs]e|^copying/i.test(file))
  const choice = [/mit$/i, /^licen[cs]e(\.\w+)?$/i, /apache|_a2$/i, /./]
    .map((wanted) => files.find((file) => wanted.test(file)))
    .find((file) => file !== undefined)
  const chosen = license.includes(' AND ') ? files : [choice ?? ELSEWHERE[name]]
  return chosen.map((file) => {
    if (file === undefined)
      throw new Error(`${name} has no licence file: say in scripts/release/notices.mjs where it is`)
    const text = readFileSync(join(file === ELSEWHERE[name] ? ROOT : folder, file), 'utf8')
    return text
      .replaceAll('\r\n', '\n')
      .replace(/[ \t]+$/gm, '')
      .replace(/^\n+|\n+$/g, '')
  })
}

/** The text of LICENSE-THIRD-PARTY: each licence once, after the crates that have it. */
export async function notices() {
  const { crates } = await compiledIn()
  /** @type {Map<string, string[]>} */
  const users = new Map()
  for (const crate of [...crates, ...bundledIn()])
    for (const text of textsOf(crate)) {
      const line = `- ${crate.name} ${crate.version} (${crate.license})`
      users.set(text, [...(users.get(text) ?? []), line])
    }
  const parts = [...users].map(([text, lines]) => `\n${'='.repeat(80)}\n${lines.join('\n')}\n\n${text}\n`)
  return `The binaries of hearsay contain the standard library of Rust, which is licensed under MIT or Apache-2.0, and these crates.
Its JavaScript contains these npm packages: ${[...bundledPackages().keys()].join(', ')}.
${parts.join('')}`
}

/** An SBOM of what is compiled into the binaries or bundled into `dist`. */
export async function sbom() {
  const { crates, direct } = await compiledIn()
  const { name, version, license } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))
  const lock = readFileSync(join(ROOT, 'Cargo.lock'), 'utf8')
  const checksums = new Map(
    [...lock.matchAll(/^name = "(.*)"\nversion = "(.*)"\nsource = .*\nchecksum = "(.*)"$/gm)].map(
      ([, crate, of, checksum]) => [`${crate}@${of}`, checksum],
    ),
  )
  const purl = (crate) => `pkg:cargo/${crate.name}@${crate.version.replaceAll('+', '%2B')}`
  const own = `pkg:npm/${name}@${version}`
  const licenses = (expression) => [{ expression: expression.replaceAll('/', ' OR ') }]
  const components = crates.map((crate) => ({
    type: 'library',
    'bom-ref': purl(crate),
    name: crate.name,
    version: crate.version,
    hashes: [{ alg: 'SHA-256', content: checksums.get(`${crate.name}@${crate.version}`) }],
    licenses: licenses(crate.license),
    purl: purl(crate),
  }))
  const bundled = bundledPackages()
  const npmPurl = (name) => `pkg:npm/${name.replace('@', '%40')}@${bundled.get(name)?.version}`
  for (const [name, { version, license, integrity }] of bundled) {
    const content = Buffer.from(integrity.replace('sha512-', ''), 'base64').toString('hex')
    const [ref, hashes] = [npmPurl(name), [{ alg: 'SHA-512', content }]]
    components.push({
      type: 'library',
      'bom-ref': ref,
      name,
      version,
      hashes,
      licenses: licenses(license),
      purl: ref,
    })
  }
  const component = {
    type: 'library',
    'bom-ref': own,
    name,
    version,
    licenses: licenses(license),
    purl: own,
  }
  const dependencies = [
    { ref: own, dependsOn: [...direct.map(purl), ...BUNDLED.map(npmPurl)] },
    ...[...bundled].map(([name, { dependencies = {} }]) => ({
      ref: npmPurl(name),
      dependsOn: Object.keys(dependencies).map(npmPurl),
    })),
    ...crates.map((crate) => ({ ref: purl(crate), dependsOn: crate.needs.map(purl) })),
  ]
  return {
    bomFormat: 'CycloneDX',
    specVersion: '1.6',
    version: 1,
    metadata: { component },
    components,
    dependencies,
  }
}

if (import.meta.main) {
  const { values } = parseArgs({ options: { sbom: { type: 'string' } } })
  if (values.sbom === undefined) writeFileSync(join(ROOT, 'LICENSE-THIRD-PARTY'), await notices())
  else writeFileSync(resolve(values.sbom), `${JSON.stringify(await sbom(), null, 2)}\n`)
}
