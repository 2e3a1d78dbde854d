import { createSocket, type Socket as UdpSocket } from 'node:dgram'
import { connect, type Socket } from 'node:net'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { freePort, holdPort } from './ports.mjs'

/** A port on loopback that forwards UDP and TCP to `target`, and records what is sent to it. */
export interface Recorder extends Disposable {
  readonly address: string
  target: number
  /** While true, what openers write on their connections is held back. Datagrams still pass. */
  holdsStreams: boolean
  /** What the opener of each connection has written. */
  readonly streams: Buffer[][]
  readonly datagrams: Buffer[]
}

export const portOf = (address: string): number => Number(address.split(':')[1])

/** Starts a recorder. Set its `target` once the member behind it runs. */
export async function startRecorder(): Promise<Recorder> {
  const sockets: Socket[] = []
  const held: (() => void)[] = []
  let holds = false
  const backs = new Map<number, UdpSocket>()
  const { port, server, socket: front } = await holdPort()
  server.on('connection', (from) => {
    const written: Buffer[] = []
    const to = connect(recorder.target, '127.0.0.1')
    recorder.streams.push(written)
    sockets.push(from, to)
    const forward = (act: () => void): void => void (holds ? held.push(act) : act())
    from.on('data', (bytes: Buffer) => {
      written.push(bytes)
      forward(() => to.write(bytes))
    })
    from.on('end', () => forward(() => to.end()))
    to.pipe(from)
    from.on('error', () => to.destroy())
    to.on('error', () => from.destroy())
  })
  front.on('message', (bytes, sender) => {
    const back =
      backs.get(sender.port) ??
      createSocket('udp4').on('message', (answer) => front.send(answer, sender.port, '127.0.0.1'))
    backs.set(sender.port, back)
    recorder.datagrams.push(bytes)
    if (recorder.target !== 0) back.send(bytes, recorder.target, '127.0.0.1')
  })
  const recorder: Recorder = {
    address: `127.0.0.1:${port}`,
    target: 0,
    get holdsStreams() {
      return holds
    },
    set holdsStreams(value) {
      holds = value
      if (!holds) for (const act of held.splice(0)) act()
    },
    streams: [],
    datagrams: [],
    [Symbol.dispose]() {
      server.close()
      for (const socket of sockets) socket.destroy()
      for (const socket of [front, ...backs.values()]) socket.close()
    },
  }
  return recorder
}

/** Starts a member that advertises `advertise`, and returns it with the port that it is bound to. */
export async function startBehind(advertise: string, options: ClusterOptions): Promise<[Cluster, number]> {
  const port = await freePort()
  return [await Cluster.start({ ...options, advertise, bind: `127.0.0.1:${port}` }), port]
}
