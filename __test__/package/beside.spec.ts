import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { must, tools } from '../../scripts/build/tools.mjs'

const root = new URL('../../', import.meta.url)
const manifest = JSON.parse(readFileSync(new URL('package.json', root), 'utf8'))
/** npm decides by the manifests alone, so packages of nothing else stand for the libraries. */
test('it installs beside every version of the libraries that its entries serve, and runs no script', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-beside-'))
  t.teardown(() => rmSync(folder, { recursive: true, force: true }))
  const npm = (cwd: string, ...line: string[]) =>
    must([...tools.npm, ...line, '--offline', '--no-audit', '--no-fund'], { cwd })

  const library = join(folder, 'library')
  mkdirSync(library)
  cpSync(new URL('package.json', root), join(library, 'package.json'))
  await npm(library, 'pack', '--ignore-scripts')
  const packed = `file:${join(library, `hearsay-${manifest.version}.tgz`)}`

  for (const version of ['0.1.0', '99.0.0-rc.1']) {
    const project = join(folder, `project-${version}`)
    const dependencies: Record<string, string> = { hearsay: packed }
    for (const name of Object.keys(manifest.peerDependencies)) {
      const other = join(folder, version, name)
      mkdirSync(other, { recursive: true })
      writeFileSync(join(other, 'package.json'), JSON.stringify({ name, version }))
      dependencies[name] = `file:${other}`
    }
    mkdirSync(project)
    writeFileSync(join(project, 'package.json'), JSON.stringify({ private: true, dependencies }))
    await t.notThrowsAsync(npm(project, 'install', '--install-links'))
    const { scripts } = JSON.parse(readFileSync(join(project, 'node_modules/hearsay/package.json'), 'utf8'))
    // `prepare` runs only in a clone and for a git URL.
    for (const name of ['preinstall', 'install', 'postinstall']) t.false(name in scripts, name)
  }
})
