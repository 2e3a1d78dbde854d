// The commands that list the namespaces and counters that a member has opened with `expose: true`.
import { plain } from '../common/plain.ts'
import { pathWithSegment } from './client.ts'
import type { Command, Context } from './command.ts'
import { warnOfPattern } from './input.ts'

async function printNames({ client, json, output }: Context, kind: 'namespaces' | 'counters'): Promise<void> {
  const names = (await client.request<Record<typeof kind, string[]>>(`v1/${kind}`))[kind]
  output(names, names.map((name) => `${plain(name)}\n`).join(''))
  if (names.length === 0 && !json)
    process.stderr.write(`this member exposes no ${kind}: open them with { expose: true }\n`)
}

const namespaces: Command = {
  name: 'namespaces',
  summary: 'lists the exposed namespaces, which kv commands take as --namespace',
  run: (context) => printNames(context, 'namespaces'),
}

const counters: Command = {
  name: 'counters',
  usage: '[NAME [PREFIX]]',
  summary: 'lists the exposed counter sets, or the sums of one set',
  arguments: [0, 2],
  async run(context) {
    const [name, prefix = ''] = context.words
    if (name === undefined) return await printNames(context, 'counters')
    const { entries } = await context.client.request<{ entries: { key: string; value: number }[] }>(
      pathWithSegment('v1/counters/', name),
      { query: [['prefix', prefix]] },
    )
    if (entries.length === 0) warnOfPattern(prefix)
    context.output(entries, entries.map(({ key, value }) => `${plain(key)}\t${value}\n`).join(''))
  },
}

export const exposedCommands: readonly Command[] = [namespaces, counters]
