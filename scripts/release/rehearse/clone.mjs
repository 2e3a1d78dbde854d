// A new clone of this repository, in which a person has done what a release needs.
import {
  copyFileSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { must, ROOT } from '../../build/tools.mjs'

/** Puts a date into the newest entry of the changelog. */
export function date(clone) {
  const file = join(clone, 'CHANGELOG.md')
  writeFileSync(file, readFileSync(file, 'utf8').replace(/^(## .*), unreleased$/m, '$1, 2000-01-01'))
}

/** Gives a clone the npm packages that are installed here, but not the notes of what is built. */
export function lendPackages(clone) {
  const [from, to] = [ROOT, clone].map((folder) => join(folder, 'node_modules'))
  mkdirSync(to, { recursive: true })
  // A junction, which Windows allows without privileges, can only point to a directory.
  for (const name of readdirSync(from).filter((name) => name !== '.cache'))
    if (statSync(join(from, name)).isDirectory()) symlinkSync(join(from, name), join(to, name), 'junction')
    else copyFileSync(join(from, name), join(to, name))
}

/** Clones what is committed, and makes a commit on its main that can be released. */
export async function makeClone(clone) {
  rmSync(clone, { recursive: true, force: true })
  const settings = ['user.name=rehearsal', 'user.email=rehearsal@localhost', 'commit.gpgsign=false']
  const options = ['safe.directory=*', ...settings].flatMap((setting) => ['-c', setting])
  const git = (...args) => must(['git', ...options, ...args], { cwd: clone })
  await must(['git', ...options, 'clone', '--quiet', ROOT, clone])
  await must([process.execPath, 'scripts/release/main.mjs', 'published'], { cwd: clone })
  date(clone)
  await git('commit', '--quiet', '--all', '--allow-empty', '--message=Release')
  await git('update-ref', 'refs/remotes/origin/main', 'HEAD')
}
