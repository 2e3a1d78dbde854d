import { plain } from '../common/plain.ts'
import type { LostProcess, QuorumRecovery } from '../coordination/recovery.ts'
import { CommandFailed } from './args.ts'
import type { Command } from './command.ts'
import { readsYes } from './confirm.ts'

function describeProcess({ id, name, address, voter, exited }: LostProcess): string {
  const who = name === null ? `process ${id}, of which no live member has a record` : `${name} at ${address}`
  return `${who} (${voter ? 'voter, ' : ''}${exited ? 'has exited' : 'may still be running'})`
}

const toText = (lines: string[]): string => `${lines.map((line) => plain(line)).join('\n')}\n`

function describe({ status, members, lost, seeds, directories, warnings }: QuorumRecovery): string {
  if (status === 'not-needed') return toText(['the quorum is not lost; nothing was changed', ...warnings])
  if (status === 'recovered') return 'the quorum is recovered, and locks are granted again\n'
  const givenUp = [
    ...lost.map(describeProcess),
    ...seeds.map((seed) => `any process at the seed ${seed}`),
    ...directories.map((name) => `the storage directory of ${name}`),
  ]
  const lines = [
    `There is no quorum. A recovery continues with ${members === 1 ? 'this member alone' : `${members} members`}, and gives up:`,
    ...givenUp.map((line) => `  ${line}`),
    '',
    'If you can, restore the network or the seeds instead.',
    ...warnings,
  ]
  return toText(lines)
}

export const recover: Command = {
  name: 'recover',
  summary: 'recovers a lost quorum by giving up the unreachable processes',
  details:
    'It first lists those processes, and acts only when you confirm that they have stopped. If one still runs, a lock can have two holders. Exit code 1 if the quorum stays lost.',
  options: { confirm: { value: 'PLAN', help: 'confirms the plan that an earlier run printed' } },
  async run({ args, client, json, output, print, signal }) {
    const request = async (confirm: string | undefined): Promise<QuorumRecovery> => {
      const result = await client.request<QuorumRecovery>('v1/recover', { method: 'POST', body: { confirm } })
      output(result, describe(result))
      return result
    }
    const { status, plan } = await request(args.text('confirm')?.trim())
    if (status !== 'preview') return
    if (!json && process.stdin.isTTY && process.stdout.isTTY) {
      print("\nHave all these processes stopped? Type 'yes' to recover: ")
      if (await readsYes(signal)) {
        print('waiting for the old leases to expire\n')
        await request(plan)
        return
      }
    }
    throw new CommandFailed(
      `nothing was changed. Once all these processes have stopped, run: hearsay recover --confirm ${plan}`,
    )
  },
}
