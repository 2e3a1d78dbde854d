import { randomBytes } from 'node:crypto'
import { plain } from '../common/plain.ts'
import { keyId } from '../operation/operator/key-id.ts'
import type { ClusterKeysResult } from '../operation/operator/rotation.ts'
import { CommandFailed, UsageError } from './args.ts'
import type { Command, Context } from './command.ts'
import { paint, table } from './text.ts'
import { readText } from './text-file.ts'

const KEY_PATTERN = /^[A-Za-z0-9+/_-]{43}=?$/

/** Parses a key argument. `-` reads it from stdin, which hides it from the process list. */
function parseKey(text: string): Buffer {
  const read = (text === '-' ? readText(0) : text).trim()
  if (!KEY_PATTERN.test(read))
    throw new UsageError('a key is 32 bytes in base64, as hearsay keygen prints them')
  return Buffer.from(read, 'base64')
}

/** Parses an argument that is a key id or a key, and returns the id. */
function parseKeyId(text: string): string {
  if (/^[0-9a-f]{16}$/i.test(text)) return text.toLowerCase()
  if (text === '-' || KEY_PATTERN.test(text)) return keyId(parseKey(text))
  throw new UsageError(`an id has 16 hex digits, as hearsay keys list prints them, got '${text}'`)
}

/**
 * Applies a key change on all members, and prints the result. The message `done` is printed only if every
 * member has applied the change.
 */
async function changeKeys(context: Context, body: object, done: string): Promise<void> {
  const { client } = context
  const round = await client.request<ClusterKeysResult>('v1/keys', { method: 'POST', body })
  printKeysResult(context, round, done)
}

function printKeysResult(
  { json, colour, print, printJson }: Context,
  round: ClusterKeysResult,
  done: string,
): void {
  if (json) printJson(round)
  else if (round.keys.length === 0 && round.complete) print('no keys: the traffic is not encrypted\n')
  else {
    const rows = round.keys.map(({ id, members, sealing }) => [
      id,
      `${members} of ${round.of}`,
      `${sealing} of ${round.of}`,
    ])
    print(table(['KEY', 'INSTALLED', 'ENCRYPTS'], rows, colour))
    for (const { name, reason } of round.missing)
      print(`${paint(plain(name), 'bad', colour)} ${plain(reason)}\n`)
    for (const name of round.dead ?? [])
      print(`${paint(plain(name), 'bad', colour)} is dead: give it these keys before it comes back\n`)
    if (round.complete && done !== '') print(`${done}\n`)
  }
  if (!round.complete)
    throw new CommandFailed(
      json ? '' : `${round.missing.length} of ${round.of} members did not complete this round`,
    )
}

const list: Command = {
  name: 'keys list',
  summary: 'lists the encryption keys of the cluster by id, and how many members have each',
  async run(context) {
    printKeysResult(context, await context.client.request<ClusterKeysResult>('v1/keys'), '')
  },
}

const install: Command = {
  name: 'keys install',
  usage: 'KEY',
  summary: 'adds a decryption key to every member (rotation round 1); - reads the key from stdin',
  arguments: [1, 1],
  async run(context) {
    const key = parseKey(context.words[0] ?? '')
    const body = { change: 'install', key: key.toString('base64') }
    await changeKeys(context, body, `every member has ${keyId(key)}; next: hearsay keys use ${keyId(key)}`)
  },
}

/** Builds the command `keys use` or `keys remove`, which are the second and third steps of a key rotation. */
const round = (change: 'use' | 'remove', summary: string, done: string): Command => ({
  name: `keys ${change}`,
  usage: 'ID',
  summary,
  options: { force: { help: 'proceed even if this locks out members that missed the previous round' } },
  arguments: [1, 1],
  async run(context) {
    const body = { change, id: parseKeyId(context.words[0] ?? ''), force: context.args.flag('force') }
    await changeKeys(context, body, done)
  },
})

const use = round(
  'use',
  'makes every member encrypt with this key (rotation round 2)',
  'every member encrypts with it; next: hearsay keys remove with the id of the old one',
)

const remove = round(
  'remove',
  'removes this key from every member (rotation round 3)',
  'no member has it any more; also remove it from the configuration of each member',
)

const keygen: Command = {
  name: 'keygen',
  summary: 'prints a new encryption key, for the option keys or for --keys-file',
  local: true,
  async run({ output }) {
    const key = randomBytes(32)
    output({ key: key.toString('base64'), id: keyId(key) }, `${key.toString('base64')}\n`)
  },
}

export const keyCommands: readonly Command[] = [list, install, use, remove, keygen]
