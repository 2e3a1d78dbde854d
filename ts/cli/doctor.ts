import { messageOf } from '../common/errors.ts'
import { plain } from '../common/plain.ts'
import { version } from '../common/version.ts'
import { binding } from '../native.ts'
import { CommandFailed, parseAddress } from './args.ts'
import { type Check, type Finding, fail, listChecks, ok } from './checks.ts'
import type { Command } from './command.ts'
import { paint } from './text.ts'

const PLATFORM = `${process.platform}-${process.arch}`

function checkBinary(): Finding {
  try {
    return ok(`${binding().nativeVersion()} loads on ${PLATFORM}, Node.js ${process.version}`)
  } catch (error) {
    return fail(messageOf(error), 'reinstall hearsay on this machine, with optional dependencies')
  }
}

const FINDING_LABELS = { ok: ['ok  ', 'good'], warn: ['warn', 'warn'], fail: ['FAIL', 'bad'] } as const

const doctor: Command = {
  name: 'doctor',
  usage: '[--bind HOST:PORT] [--join HOST:PORT]...',
  summary: 'checks whether a member can run on this machine, and suggests fixes',
  details:
    'Checks the binary, port, address, packet size, buffers and clock. It connects only to the seeds in --join, and to the member at --http. Exit code 1 if a check fails.',
  options: {
    bind: { value: 'HOST:PORT', help: 'address that the member will bind; default 127.0.0.1:7946' },
    join: { multiple: true, value: 'HOST:PORT', help: 'a seed that must be reachable; may be repeated' },
  },
  async run({ args, client, json, colour, print, printJson }) {
    const bind = parseAddress(args.text('bind') ?? '127.0.0.1:7946', 'bind')
    const seeds = args.texts('join').map((seed) => parseAddress(seed, 'join'))
    const checks: Check[] = [['native binary', checkBinary], ...listChecks(bind, seeds, client)]
    const findings: (Finding & { check: string })[] = []
    for (const [check, run] of checks) {
      const finding = await run()
      findings.push({ check, ...finding })
      if (json) continue
      const { state, found, advice } = finding
      const [mark, tone] = FINDING_LABELS[state]
      print(`${paint(mark, tone, colour)}  ${check}: ${plain(found)}\n`)
      if (advice !== undefined) print(`      ${paint(plain(advice), 'soft', colour)}\n`)
    }
    if (json) printJson(findings)
    const failed = findings.filter(({ state }) => state === 'fail').length
    if (failed > 0) throw new CommandFailed(json ? '' : `${failed} of ${findings.length} checks failed`)
  },
}

const versionCommand: Command = {
  name: 'version',
  summary: 'prints the versions of hearsay and Node.js',
  local: true,
  async run({ output }) {
    const versions = { version: version(), node: process.version, platform: PLATFORM }
    output(versions, `hearsay ${version()}, Node.js ${process.version}, ${PLATFORM}\n`)
  },
}

export const machineCommands: readonly Command[] = [doctor, versionCommand]
