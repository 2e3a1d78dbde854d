// Draws Socket.IO handlers that call back into the adapter, and compares hearsay with two references.
// HEARSAY_SIM_SEEDS selects the seeds.
//
// - The in-memory adapter gives the order of all events on one server, but some handlers crash it.
// - The Redis adapter survives those, on three servers. It applies a command after a round trip, so the order of
//   events differs, and the handlers are drawn so that the outcome does not depend on it.
import test from 'ava'
import type { Namespace, Server } from 'socket.io'
import type { Cluster } from '../../../ts/index.ts'
import { createAdapter } from '../../../ts/integrations/socket-io.ts'
import { createPatientCluster } from '../../support/cluster.ts'
import { REDIS_SERVER, startRedis } from '../../support/redis.ts'
import { seeds } from '../../support/seeded.ts'
import { type Pick, pickerOf, SERVERS } from './compare.ts'
import { App, CLIENTS, closeAll, type Handler, listen, type Stimulus, TEAMS } from './socket-io/app.ts'

const PATIENT = { requestsTimeout: 60_000, heartbeatTimeout: Number.POSITIVE_INFINITY }
const ROUNDS = 20
/** How often the handlers of one in-memory round make their calls, which can trigger each other forever. */
const REACTIONS_MAX = 6

type Command = 'socketsJoin' | 'socketsLeave' | 'disconnectSockets'
const COMMANDS: Command[] = ['socketsJoin', 'socketsLeave', 'disconnectSockets']
/** The handlers that a command can trigger, except `create-room`. */
const CHAINED: Handler[] = ['disconnecting', 'disconnect', 'join-room', 'leave-room', 'delete-room']

interface Call {
  method: Command | 'emit' | 'fetchSockets'
  teams: string[]
  room: string
  isLocal: boolean
  closes: boolean
}

interface Reaction {
  handler: Handler
  /** A handler that is about one socket reacts only for these clients. */
  clients: number[]
  calls: Call[]
}

interface Round {
  stimulus: Stimulus
  reactions: Reaction[]
}

/** The handlers that each stimulus triggers itself. */
const FIRST_HANDLERS: Record<Stimulus['type'], Handler[]> = {
  join: ['create-room', 'join-room'],
  leave: ['leave-room'],
  kick: ['disconnecting', 'disconnecting', 'disconnect', 'leave-room', 'delete-room'],
  quit: ['disconnecting', 'disconnecting', 'disconnect', 'leave-room', 'delete-room'],
  drop: ['disconnecting', 'disconnecting', 'disconnect', 'leave-room', 'delete-room'],
  outgoing: ['outgoing'],
  event: ['event'],
  acknowledgement: ['acknowledgement'],
  'server-side event': ['server-side event'],
}
const STIMULI = [...Object.keys(FIRST_HANDLERS), 'join', 'join'] as Stimulus['type'][]

interface Choices {
  stimuli: Stimulus['type'][]
  joinedRooms: string[]
  /** The rooms that commands join or leave. */
  rooms: string[]
  methods: Call['method'][]
  isLocal: boolean[]
  allows(handler: Handler): boolean
}

function drawRound(pick: Pick, { stimuli, joinedRooms, rooms, methods, isLocal, allows }: Choices): Round {
  const stimulus = { type: pick(...stimuli), client: pick(...CLIENTS), rooms: joinedRooms }
  const drawCall = (): Call => ({
    method: pick(...methods),
    teams: pick(TEAMS, TEAMS.slice(1), TEAMS.slice(0, 1)),
    room: pick(...rooms),
    isLocal: pick(...isLocal),
    closes: pick(false, true),
  })
  const drawReaction = (handlers: Handler[], clients: number[]): Reaction => ({
    handler: pick(...handlers.filter(allows)),
    clients,
    calls: Array.from({ length: pick(1, 2, 3) }, drawCall),
  })
  const chained = Array.from({ length: pick(0, 1, 2, 3) }, () =>
    drawReaction([...CHAINED, 'create-room'], pick(CLIENTS, [pick(...CLIENTS), pick(...CLIENTS)])),
  )
  return { stimulus, reactions: [drawReaction(FIRST_HANDLERS[stimulus.type], CLIENTS), ...chained] }
}

const reactionsTo = ({ reactions }: Round, handler: Handler, client: number | undefined): Reaction[] =>
  reactions.filter((one) => one.handler === handler && (client === undefined || one.clients.includes(client)))

function perform(selected: ReturnType<Namespace['to']>, call: Call, event: string): unknown {
  const operator = call.isLocal ? selected.local : selected
  if (call.method === 'emit') return operator.emit(event)
  if (call.method === 'fetchSockets') return operator.fetchSockets()
  if (call.method === 'disconnectSockets') return operator.disconnectSockets(call.closes)
  return operator[call.method](call.room)
}

/** Returns all events in their order. No call selects a socket that is disconnecting, which would crash the reference. */
async function observeOrder(io: Server, name: string, round: Round): Promise<unknown> {
  const app = new App([io], name)
  const log: unknown[] = []
  const disconnecting = new Set<number | undefined>()
  const fetched: Promise<number>[] = []
  let reactions = 0
  const idsOf = (teams: string[]): string[] =>
    app.sockets
      .filter((_, client) => teams.includes(`team ${client % TEAMS.length}`) && !disconnecting.has(client))
      .map(({ id }) => id)
  const rooms = await app.run(round.stimulus, ({ handler, client, namespace }) => {
    log.push([handler, client])
    if (handler === 'disconnecting') disconnecting.add(client)
    for (const { calls } of reactionsTo(round, handler, client)) {
      if (++reactions > REACTIONS_MAX) return
      for (const call of calls) {
        // An empty list of rooms would select all sockets.
        const result = perform(namespace.to(['nobody', ...idsOf(call.teams)]), call, `notice ${log.length}`)
        if (result instanceof Promise) fetched.push(result.then(({ length }) => length))
        log.push(call.method)
      }
    }
  })
  return { log, rooms, received: app.received, fetched: await Promise.all(fetched) }
}

/** Returns what does not depend on the order: the rooms, which handlers have run, and how each socket has ended. */
async function observeOutcome(servers: Server[], name: string, round: Round): Promise<unknown> {
  const app = new App(servers, name)
  const occasions = new Set<string>()
  const disconnects: string[] = []
  const results: unknown[] = []
  const rooms = await app.run(round.stimulus, ({ handler, server, client, namespace }) => {
    // A socket that is disconnecting is still selected here, and no longer after Redis's round trip.
    const isLeaving =
      client === round.stimulus.client && FIRST_HANDLERS[round.stimulus.type].includes('disconnect')
    if (handler.startsWith('disconnect')) disconnects.push(`${handler} of client ${client}`)
    if (isLeaving && handler === 'join-room') return
    if (handler !== 'create-room') occasions.add(`${handler} of client ${client} on server ${server}`)
    for (const { calls } of reactionsTo(round, handler, client))
      for (const call of calls) results.push(perform(namespace.to(call.teams), call, 'notice'))
  })
  await Promise.all(results)
  const reasons = app.received.map((events) => events.filter((event) => event.includes(' ')))
  return { rooms, occasions: [...occasions].sort(), disconnects: disconnects.sort(), reasons }
}

/**
 * All commands of a round are of one kind, and select by team. Each one therefore only adds to the effects of the
 * others, in whatever order they run.
 */
function drawCommutingRound(pick: Pick): Round {
  const command = pick(...COMMANDS, 'disconnectSockets')
  const round = drawRound(pick, {
    stimuli: STIMULI,
    joinedRooms: command === 'disconnectSockets' ? ['new', 'newer'] : ['new'],
    rooms: command === 'socketsJoin' ? ['a', 'new', 'other'] : ['a', 'b', 'new'],
    methods: [command, command, command, 'emit', 'fetchSockets'],
    // The Redis adapter runs local commands as the in-memory one does, and crashes like it.
    isLocal: [false],
    allows: () => true,
  })
  // Whether a room is created depends on whether a disconnecting socket joins it.
  const createsRacily =
    command === 'socketsJoin' && FIRST_HANDLERS[round.stimulus.type].includes('disconnect')
  if (createsRacily) round.reactions = round.reactions.filter(({ handler }) => handler !== 'create-room')
  return round
}

const recoveryOf = (seed: number): object => (seed % 2 === 0 ? { connectionStateRecovery: {} } : {})

test.serial('handlers see the same order of events as without an adapter', async (t) => {
  t.timeout(600_000)
  await using tc = await createPatientCluster(1)
  const { first, count } = seeds(4)
  for (let seed = first; seed < first + count; seed++) {
    const pick = pickerOf(seed)
    const adapter = createAdapter(tc.clusters[0] as Cluster, { ...PATIENT, name: `order ${seed}` })
    const servers = [await listen({ ...recoveryOf(seed), adapter }), await listen(recoveryOf(seed))]
    try {
      for (let n = 0; n < ROUNDS; n++) {
        const round = drawRound(pick, {
          stimuli: STIMULI.filter((type) => type !== 'server-side event'),
          joinedRooms: ['new'],
          rooms: ['a', 'b', 'new'],
          methods: [...COMMANDS, 'emit', 'emit', 'fetchSockets'],
          isLocal: [false, false, true],
          // Difference: this handler's commands wait if they remove a socket from the new room.
          allows: (handler) => handler !== 'create-room',
        })
        const [actual, expected] = await Promise.all(servers.map((io) => observeOrder(io, `/${n}`, round)))
        t.deepEqual(actual, expected, `seed ${seed}, round ${n}: ${JSON.stringify(round)}`)
      }
    } finally {
      await closeAll(servers)
    }
  }
})

const testWithRedis = REDIS_SERVER === undefined ? test.skip : test.serial

testWithRedis('handlers have the same outcome as with the Redis adapter', async (t) => {
  t.timeout(600_000)
  await using tc = await createPatientCluster(SERVERS.length)
  await using redis = await startRedis()
  const { first, count } = seeds(4)
  for (let seed = first; seed < first + count; seed++) {
    const pick = pickerOf(seed)
    const name = `outcome ${seed}`
    const onHearsay = (cluster: Cluster): Promise<Server> =>
      listen({ ...recoveryOf(seed), adapter: createAdapter(cluster, { ...PATIENT, name }) })
    const onRedis = (): Promise<Server> => listen({ adapter: redis.createAdapter({ ...PATIENT, key: name }) })
    const worlds = [await Promise.all(tc.clusters.map(onHearsay)), await Promise.all(SERVERS.map(onRedis))]
    try {
      for (let n = 0; n < ROUNDS; n++) {
        const round = drawCommutingRound(pick)
        const [actual, expected] = await Promise.all(
          worlds.map((servers) => observeOutcome(servers, `/${n}`, round)),
        )
        t.deepEqual(actual, expected, `seed ${seed}, round ${n}: ${JSON.stringify(round)}`)
      }
    } finally {
      await closeAll(worlds.flat())
    }
  }
})
