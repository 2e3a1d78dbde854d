import { existsSync } from 'node:fs'
import { join, posix } from 'node:path'
import test from 'ava'
import { parse as parseYaml } from 'yaml'
import { parse } from '../../../ts/cli/command.ts'
import { COMMAND_GROUPS } from '../../../ts/cli/groups.ts'
import { filesIn, type Listing, listings, listingsIn, listingsOf, read, root } from './manual.ts'

const { scripts } = JSON.parse(read('package.json'))
const commands = (await Promise.all(COMMAND_GROUPS.map(([, load]) => load()))).flat()

/** The lines of a shell listing that the reader types. */
function typedLines({ language, code }: Listing): string[] {
  const lines = code.replaceAll('\\\n', ' ').split('\n')
  return language === 'console' ? lines.filter((line) => line.startsWith('$ ')) : lines
}

/** The simple commands of a shell listing as words, without comments, redirections and leading variables. */
function commandsOf(listing: Listing): string[][] {
  return typedLines(listing)
    .flatMap((line) => line.replace(/^\$ |\s#.*|\s[<>]+ \S+|\$\(.*?\)/g, '').split(/\s(?:&&?|\\?\|)(?:\s|$)/))
    .map((command) => command.replace(/^\s*(\w+=\S*\s+)*(npx )?/, '').match(/'[^']*'|"[^"]*"|\S+/g) ?? [])
}

/**
 * Throws if the CLI rejects the arguments. A sentence may name a command without its arguments, or a family
 * such as `keys`.
 */
function checkHearsay(args: string[], isInline: boolean): void {
  if (args.length === 0 || args[0] === '--help' || args[0] === '--version') return
  const named = (words: number) => commands.find(({ name }) => name === args.slice(0, words).join(' '))
  const command = named(2) ?? named(1)
  if (command !== undefined)
    parse(command, [...(isInline ? ['--help'] : []), ...args.slice(command.name.split(' ').length)])
  else if (!isInline || !commands.some(({ name }) => name.startsWith(`${args.join(' ')} `)))
    throw new Error('no such command')
}

const sources = new Map<string, string>()

/**
 * Throws unless the program's source has the subcommand and each flag. Running these programs takes minutes.
 */
function checkArguments(directory: string, args: string[]): void {
  const source =
    sources.get(directory) ??
    filesIn(directory)
      .flatMap((file) => [file, read(file)])
      .join('\n')
  sources.set(directory, source)
  for (const [i, word] of args.entries()) {
    const [, name] = (i === 0 ? /^(?:--)?([a-z][a-z-]*)$/ : /^--([a-z][a-z-]*)/).exec(word) ?? []
    if (name === undefined || name === 'help') continue
    // A string, a file name, or a field or variant from which a parser derives the name.
    const declared = new RegExp(`(["'/]|--)${name}\\b|\\b${name.replaceAll('-', '_?')}(: | \\{|\\(|,$)`, 'im')
    if (!declared.test(source)) throw new Error(`${directory} does not know ${word}`)
  }
}

function check(words: string[], { page, language }: Listing): void {
  const [program, first = '', second = ''] = words
  const passed = words.includes('--') ? words.slice(words.indexOf('--') + 1) : []
  if (program === 'hearsay') checkHearsay(words.slice(1), language === 'inline')
  if (program === 'npm' && (first === 'run' || first === 'test')) {
    const script: string | undefined = scripts[first === 'run' ? second : first]
    if (script === undefined) throw new Error('no such script')
    // npm passes the arguments to the script's last command.
    const [, file] = /.*\bnode (?:--\S+ )*(\S+)/.exec(script) ?? []
    const benchmark = `benches/${passed[0]}`
    if (second === 'bench' && existsSync(join(root, benchmark))) checkArguments(benchmark, passed)
    if (file !== undefined && passed.length > 0) checkArguments(posix.dirname(file), passed)
  }
  if (program === 'cargo' && words.includes('-p')) {
    const crate = `crates/${words[words.indexOf('-p') + 1]?.replace('hearsay-', '')}`
    if (!existsSync(join(root, crate))) throw new Error('no such crate')
    if (first === 'run') checkArguments(crate, passed)
  }
  if (program === 'node' && /\.[cm]?[jt]s$/.test(first) && !existsSync(join(root, first))) {
    // The reader's own file has no directory, and a listing uses it only if the page introduces it.
    const isOwn = !first.includes('/') && (language === 'inline' || read(page).includes(`\`${first}\``))
    if (!isOwn) throw new Error('no such file')
  }
}

const faultsOf = (listing: Listing): string[] =>
  commandsOf(listing).flatMap((words) => {
    try {
      check(words, listing)
      return []
    } catch (error) {
      return `${listing.page}:${listing.line}: ${words.join(' ')}: ${(error as Error).message}`
    }
  })

test('the scripts, commands, flags and files that the manual names exist', (t) => {
  t.true(listingsIn('sh').length > 5)
  t.deepEqual(listingsIn('sh', 'console', 'inline').flatMap(faultsOf), [])
  for (const code of [
    'npm run gone',
    'npm run bench -- no-such-benchmark',
    'npm run bench -- modes --rates 1',
    'npm run test:system -- no-such-program',
    'A=1 npx hearsay gone',
    'cd app && hearsay members --gone',
    'hearsay kv set key',
    'node examples/gone/main.mjs',
    'cargo run -p hearsay-gone',
    'cargo run -p hearsay-sim -- crash --no-such-flag',
  ])
    t.is(faultsOf({ page: 'README.md', line: 1, language: 'sh', code }).length, 1, code)
})

/**
 * Whether interactive zsh, the default shell of macOS, treats the line differently from bash. It has no
 * comments, fails on a pattern that matches no file, and expands a word that starts with `=`.
 */
function breaksInZsh(line: string): boolean {
  const unquoted = line.replace(/\\.|'[^']*'|"(?:\\.|[^"\\])*"|\$[?*#]/g, '_')
  return /(^|\s)(#|=\S)|[*?]|\S\[|\[\S/.test(unquoted)
}

test('every shell listing can be pasted into zsh', (t) => {
  const pages = filesIn('.').filter((file) => file.endsWith('.md'))
  const shell = pages.flatMap(listingsOf).filter(({ language }) => /^(sh|bash|shell|console)$/.test(language))
  t.true(shell.some(({ page }) => page.endsWith('CONTRIBUTING.md')))
  t.deepEqual(
    shell.flatMap((listing) =>
      typedLines(listing)
        .filter(breaksInZsh)
        .map((line) => `${listing.page}: ${line}`),
    ),
    [],
  )
  for (const line of [
    'npm test  # quick',
    '# first',
    'curl host/?a=1',
    'kv list flags/*',
    'pip install a[b]',
    'echo =a',
  ])
    t.true(breaksInZsh(line), line)
  for (const line of ["curl 'host/?a=1#b'", 'echo $?', '[ -f a ]', 'a=1 npm test'])
    t.false(breaksInZsh(line), line)
})

test('JSON and YAML listings parse', (t) => {
  t.true(listingsIn('yaml').length > 0)
  for (const { page, line, language, code } of listingsIn('json', 'yaml'))
    t.notThrows(() => (language === 'json' ? JSON.parse(code) : parseYaml(code)), `${page}:${line}`)
})

test('every listing is in a language that a test checks, or is plain text', (t) => {
  const known = ['js', 'ts', 'sh', 'console', 'json', 'yaml', 'mermaid', 'inline', 'text', '']
  t.deepEqual(
    listings.filter(({ language }) => !known.includes(language)).map(({ page, line }) => `${page}:${line}`),
    [],
  )
})
