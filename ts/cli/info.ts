import type { Member } from '../common/member.ts'
import { plain } from '../common/plain.ts'
import { bytes } from '../common/units.ts'
import type { Health } from '../health/health.ts'
import type { Command } from './command.ts'
import { paint } from './text.ts'

/** The answer of `/v1/info`. */
interface InfoResponse extends Member {
  readonly version: string
  readonly node: string
  readonly pid: number
  readonly uptimeSeconds: number
  readonly root: string
  readonly health: Health
  readonly metrics: Readonly<Record<string, Readonly<Record<string, number>>>>
}

export const info: Command = {
  name: 'info',
  summary: 'shows statistics of the member',
  async run(context) {
    const found = await context.client.request<InfoResponse>('v1/info')
    if (context.json) return context.printJson(found)
    const { metrics } = found
    const { members: seen = {}, traffic = {}, socket = {}, store = {}, clock = {}, detector = {} } = metrics
    const tags = Object.entries(found.tags).map(([key, value]) => `${key}=${value}`)
    const dropped = Object.entries(metrics.dropped ?? {}).filter(([, count]) => count > 0)
    const passed = (way: 'Sent' | 'Received'): string => {
      const total = bytes((socket[`datagramBytes${way}`] ?? 0) + (socket[`frameBytes${way}`] ?? 0))
      return `${total} in ${traffic[`datagrams${way}`]} datagrams, ${traffic[`frames${way}`]} frames and the streams of messages`
    }
    const rows: [string, string][] = [
      ['name', found.name],
      ['address', found.address],
      ['tags', tags.join(' ') || 'none'],
      [
        'version',
        `hearsay ${found.version}, Node.js ${found.node}, process ${found.pid}, up ${found.uptimeSeconds} s`,
      ],
      ['healthy', found.health.healthy ? 'yes' : `no: ${found.health.reasons.join('; ')}`],
      ['members', `${seen.alive} alive, ${seen.suspect} suspect, ${seen.dead} dead, ${seen.left} left`],
      [
        'state',
        `${store.keys} ${store.keys === 1 ? 'key' : 'keys'}, ${bytes(store.bytes ?? 0)}, ${store.tombstones} tombstones, hash ${found.root.slice(0, 16)}`,
      ],
      ['sent', passed('Sent')],
      ['received', passed('Received')],
      ['dropped', dropped.map(([cause, count]) => `${count} ${cause}`).join(', ') || 'nothing'],
      [
        'detector',
        `${detector.suspicions} suspected, of which ${detector.refutations} refuted it; ${detector.deaths} declared dead, of which ${detector.revived} came back`,
      ],
      ['clock', `${clock.offMs} ms offset from the other members`],
    ]
    for (const [name, text] of rows)
      context.print(`${paint(name.padEnd(10), 'soft', context.colour)}${plain(text)}\n`)
  },
}
