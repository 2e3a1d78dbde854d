import { must, tools } from '../../scripts/build/tools.mjs'
import type { Row } from './measure.ts'

/** Runs the Rust benchmark of the UDP loop, which needs Linux. */
export async function udpRows(): Promise<Row[]> {
  if (process.platform !== 'linux') return []
  const output = await must([...tools.cargo, 'bench', '--locked', '-p', 'hearsay-runtime', '--bench', 'udp'])
  const rateOf = (name: string): number => Number(new RegExp(`^${name} +(\\d+)`, 'm').exec(output)?.[1])
  const title = 'UDP loop: datagrams received or sent'
  return [{ title, rates: [rateOf('member')], limit: 'a bare echo loop', limitRate: rateOf('bare loop') }]
}
