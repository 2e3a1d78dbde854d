// Each history needs one rule of Socket.IO recovery, and fails without it. The model's checker judges all of
// them for stale rooms, and for skipped, repeated, reordered and stray packets.
import test, { type ExecutionContext } from 'ava'
import { type ChatServer, KEEP_MS } from './socket-io-application.ts'
import { Script, type User } from './socket-io-script.ts'

/** The longest time until a partitioned member is suspected, and until it is declared dead. */
const SUSPECTED_MS = 1_600
const DEAD_MS = 6_000

type Servers = [ChatServer, ChatServer, ChatServer, ChatServer]

/** Declares a history that begins with `size` servers, of which the first is the oldest. */
function history(
  title: string,
  size: number,
  play: (t: ExecutionContext, s: Script, servers: Servers) => Promise<void>,
): void {
  test.serial(title, async (t) => {
    const s = new Script(1)
    const { wrong } = await s.judge(async () => {
      while (s.servers.length < size) await s.start()
      await play(t, s, [...s.servers] as Servers)
      await s.run(2_000)
    })
    t.deepEqual(wrong, [])
  })
}

// Stale versions of a session

history('a restore beside a dead server invalidates the copy on that server', 3, async (t, s, [a, b, c]) => {
  const user = await s.connect(a)
  await s.close(a)
  s.partition(c)
  await s.run(DEAD_MS)
  t.true(await s.move(user, b))
  await s.join(user, 'a')
  t.false(await s.move(user, c))
})

history(
  'a restore on a new server invalidates the copy on a server that it has never met',
  3,
  async (t, s, [a, , c]) => {
    const user = await s.connect(a)
    await s.close(a)
    s.partition(c)
    t.true(await s.move(user, await s.start(SUSPECTED_MS)))
    await s.join(user, 'a')
    t.false(await s.move(user, c))
  },
)

history('a second restore beside a silent server changes the offset again', 4, async (t, s, [a, b, c, d]) => {
  const user = await s.connect(a)
  await s.close(a)
  d.suspend('blocked', 600)
  t.true(await s.move(user, b))
  await s.run(50)
  t.true(await s.move(user, c))
  await s.close(c, 100)
  s.partition(d)
  t.true(await s.move(user, b))
  await s.join(user, 'a')
  t.false(await s.move(user, d))
})

history('a server that has had no room for a check skips no silent server', 3, async (t, s, [a, b, c]) => {
  const user = await s.connect(a)
  await s.close(a)
  s.hold(b, c)
  t.true(await s.move(user, b))
  await s.join(user, 'a')
  const checks = Array.from({ length: 100_000 }, (_, n) => ['/', `${n}`])
  b.later(0, () => b.cluster.namespace('socket.io').request(c.name, 'restored', checks))
  await s.run(20)
  s.partition(b)
  t.false(await s.move(user, c))
})

history(
  'an abandoned attempt that restores the same version does not bring its rooms back',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    await s.close(a)
    user.dial(b)
    user.abandon()
    t.true(await s.move(user, c))
    await s.join(user, 'a')
    t.true(await s.move(user, b))
  },
)

for (const attempts of [1, 3]) {
  history(
    `a client recovers on a server that was blocked during its earlier attempts: ${attempts}`,
    1,
    async (t, s, [a]) => {
      const user = await s.connect(a)
      user.disconnect()
      await s.emit(a)
      a.suspend('blocked', 500)
      for (let n = 0; n < attempts; n++) {
        user.dial(a)
        await s.run(100)
        user.abandon()
      }
      // The server may close the connection instead of an answer, and Socket.IO's client then retries.
      await s.move(user, a)
      if (!user.isConnected) await s.move(user, a)
      t.deepEqual([s.verdict.failed, user.received], [[], 1])
    },
  )
}

history(
  'a closing server does not pass on a version that a silent server has restored',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    s.isHeld = (from, to) => from !== to && (from === b || to === c)
    await s.close(a, 50)
    t.true(await s.move(user, b))
    await s.join(user, 'a')
    b.suspend('blocked', 2_000)
    // The checker accepts a new session too.
    await s.move(user, c)
  },
)

for (const isBusy of [false, true]) {
  history(
    `a server that starts while a restore is being announced drops the old version${isBusy ? ', also if its first query fails' : ''}`,
    3,
    async (t, s, [a, b, c]) => {
      const user = await s.connect(a)
      await s.close(a)
      s.hold(c, b)
      t.true(await s.move(user, c))
      await s.join(user, 'a')
      s.fateOf = (_from, to, topic) => (isBusy && to === c && topic !== 'servers' ? 'busy' : 0)
      const early = await s.start()
      s.fateOf = () => 0
      await s.repair()
      await s.run(1_000)
      // This server never hears of the old version, and all that know of its restore then close.
      t.true(await s.move(user, await s.start()))
      for (const server of [b, c]) await s.close(server)
      t.true(await s.move(user, early))
    },
  )
}

for (const isEnded of [false, true]) {
  history(
    `a server that starts while a closing one announces a restore does not use the ${isEnded ? 'ended session' : 'old version'}`,
    3,
    async (t, s, [a, b, c]) => {
      const user = await s.connect(a)
      await s.close(a)
      s.hold(c, b)
      t.true(await s.move(user, c))
      await (isEnded ? s.end(user) : s.join(user, 'a'))
      await s.close(c, 50)
      t.is(await s.move(user, await s.start()), !isEnded)
    },
  )
}

for (const isChecked of [true, false]) {
  history(
    `a handover that arrives after a crash omits the version that the crashed server had ${isChecked ? 'checked' : 'requested'}`,
    3,
    async (t, s, [a, b, c]) => {
      const user = await s.connect(a)
      s.isHeld = (from, to) => from !== to && (from === b || to === c)
      if (isChecked) await s.close(a, 50)
      t.true(await s.move(user, b))
      await s.join(user, 'a')
      if (!isChecked) await s.close(a, 20)
      b.crash()
      await s.run(500)
      s.hold(b, a, c)
      await s.run(1_000)
      t.false(await s.move(user, c))
    },
  )
}

history('a crash costs no session of a later handover', 4, async (t, s, [a, b, c, d]) => {
  const user = await s.connect(a)
  d.crash()
  await s.run(1_500)
  await s.interrupt(user, b)
  await s.close(b)
  await s.close(a)
  t.true(await s.move(user, c))
})

history(
  'two servers that have requested a version from each other do not forward the request for ever',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    s.hold(a, c)
    await s.close(a, 3_000)
    await s.interrupt(user, c)
    await s.repair()
    await s.interrupt(user, b)
    const { time } = s
    t.true(await s.move(user, c))
    t.true(s.time - time < 100)
  },
)

history(
  'a check that overtakes its handover counts until that handover expires',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    s.isHeld = (from, to) => from !== to && to === c
    await s.close(a, 50)
    t.true(await s.move(user, b))
    await s.join(user, 'a')
    await s.run(KEEP_MS - 3_000)
    s.hold(b, c)
    await s.run(9_000)
    s.partition(b)
    t.false(await s.move(user, c))
  },
)

history(
  'a handover omits a version that was requested by a server whose member is not known yet',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    s.fateOf = (from, _to, topic) => (topic === 'servers' && (from === a || from === b) ? 3_000 : 0)
    const newcomer = await s.start()
    s.hold(newcomer, a, b)
    t.true(await s.move(user, newcomer))
    await s.join(user, 'a')
    await s.close(a)
    t.false(await s.move(user, b))
  },
)

for (const what of ['requested', 'announced']) {
  history(
    `an abandoned attempt does not complete after another server has ${what} its session`,
    0,
    async (t, s) => {
      s.middlewareMs = 1
      const [a, b] = [await s.start(), await s.start()]
      const user = await s.connect(a)
      a.io.use((_, next) => a.later(100, () => next()))
      s.isHeld = (from, to) => from !== to && (from === a || what === 'requested')
      user.disconnect()
      user.dial(a)
      await s.run(20)
      user.abandon()
      t.true(await s.move(user, b))
      await s.join(user, 'a')
      await s.run(100)
      t.true(await s.move(user, a))
    },
  )
}

history(
  'a client keeps its session if it reaches a server that is still closing another namespace',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    b.later(0, () => b.io.of('/slow').on('never answered', () => {}))
    a.later(100, () => a.io.of('/slow').serverSideEmit('never answered', () => {}))
    await s.run(200)
    await s.close(a)
    await s.move(user, a)
    t.false(user.isConnected)
    t.true(await s.move(user, b))
  },
)

for (const fate of ['left', 'been declared dead']) {
  history(
    `a version is not used after the server that checked it has ${fate}`,
    3,
    async (t, s, [a, b, c]) => {
      const user = await s.connect(a)
      await s.close(a)
      s.hold(b, c)
      t.true(await s.move(user, b))
      await s.join(user, 'a')
      if (fate === 'left') b.shutDown()
      else s.partition(b)
      await s.run(DEAD_MS)
      t.false(await s.move(user, c))
    },
  )
}

history(
  'a version that a crashed server had requested does not hide a newer one',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    s.hold(b, a)
    t.deepEqual([await s.move(user, b), await s.move(user, c)], [true, true])
    b.crash()
    await s.run(500)
    t.true(await s.move(user, a))
  },
)

history('a forwarded version does not replace a newer one', 3, async (t, s, [a, b, c]) => {
  const user = await s.connect(a)
  await s.close(a)
  s.hold(c, b)
  t.true(await s.move(user, c))
  s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 300 : 0)
  const newcomer = await s.start()
  await s.close(c, 300)
  await s.repair()
  await s.close(b)
  t.true(await s.move(user, newcomer))
})

history(
  'a server that exits just after a restore and a room change has announced that restore',
  2,
  async (t, s, [a, b]) => {
    const [first, user] = [await s.connect(a), await s.connect(a)]
    for (const one of [first, user]) one.dial(b)
    await s.run(5)
    await s.join(user, 'a', 1)
    await s.close(b, 15)
    b.stop('left')
    t.true(await s.move(user, a))
  },
)

history(
  'a client recovers if its server closes while the session is being requested',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    s.fateOf = (_from, _to, topic) => (topic === 'sessions' ? 100 : 0)
    a.later(20, () => a.shutDown())
    t.true(await s.move(user, b))
  },
)

history(
  'a server that closes with an outdated view does not bring an old version back',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    s.hold(b, a)
    t.true(await s.move(user, b))
    await s.join(user, 'a')
    s.fateOf = (from, _to, topic) => (from === a && topic === 'servers' ? 4_000 : 0)
    const newcomer = await s.start()
    await s.close(b, 1_200)
    await s.close(a, 3_000)
    t.true(await s.move(user, newcomer))
  },
)

// Waits for a silent server

for (const [missed, waitMs] of [
  [0, 500],
  [1, 50],
] as const) {
  history(
    `a check skips a silent server after ${waitMs} ms if the client has missed ${missed} packets`,
    3,
    async (t, s, [a, b, c]) => {
      const user = await s.connect(a)
      await s.close(a)
      c.suspend('blocked', 3_000)
      await s.emit(b, { count: missed })
      const { time } = s
      t.true(await s.move(user, b))
      t.true(s.time - time < waitMs + 100)
    },
  )
}

history(
  'a packet that the client has already does not cut the wait for a slow server short',
  4,
  async (t, s, [a, b, c, d]) => {
    const user = await s.connect(a)
    s.hold(a, b, c)
    await s.emit(a)
    t.true(await s.move(user, b))
    await s.close(b)
    await s.repair()
    d.suspend('blocked', 300)
    t.deepEqual([await s.move(user, c), s.verdict.offsetEvents], [true, 0])
  },
)

history(
  'after a late handover, a check waits for a slow server that has restored the version',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    await s.close(a)
    s.hold(c, b)
    s.fateOf = (from, _to, topic) => (topic !== 'restored' ? 0 : from === c ? 4_000 : 200)
    user.dial(c)
    user.losePackets()
    await s.run(700)
    await s.join(user, 'a')
    const newcomer = await s.start()
    await s.emit(b)
    t.true(await s.move(user, newcomer))
  },
)

history(
  'a check does not wait for a server that was silent before the handover',
  4,
  async (t, s, [a, b, c, d]) => {
    const user = await s.connect(a)
    s.partition(d)
    await s.run(SUSPECTED_MS)
    await s.close(a, 1_200)
    await s.interrupt(user, c)
    const { time } = s
    t.true(await s.move(user, b))
    t.true(s.time - time < 200)
  },
)

history(
  'a search waits for a slow server that has announced a restore of the session',
  3,
  async (t, s, [a, b, c]) => {
    const user = await s.connect(a)
    t.true(await s.move(user, b))
    b.suspend('blocked', 800)
    t.true(await s.move(user, c))
  },
)

history(
  'a search on a new server waits for a slow one if the offset names a closed server',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    t.true(await s.move(user, b))
    await s.close(a)
    const newcomer = await s.start()
    b.suspend('blocked', 800)
    t.true(await s.move(user, newcomer))
  },
)

history('a client of a crashed server waits only briefly for a silent one', 3, async (t, s, [a, b, c]) => {
  const user = await s.connect(a)
  a.crash()
  await s.run(500)
  c.suspend('blocked', 3_000)
  const { time } = s
  t.false(await s.move(user, b))
  t.true(s.time - time < 400)
})

// Packets that predate a server

for (const news of ['its announcement', 'its next packet']) {
  for (const isAway of [false, true]) {
    history(
      `${isAway ? 'a disconnected' : 'a connected'} client gets a packet that its new server learns of late, from ${news}`,
      2,
      async (t, s, [a, sender]) => {
        const user = await s.connect(a)
        s.partition(sender)
        await s.emit(sender)
        const newcomer = await s.start(SUSPECTED_MS)
        t.true(await s.move(user, newcomer))
        if (isAway) user.disconnect()
        await s.run(DEAD_MS / 2)
        if (news === 'its next packet') {
          s.fateOf = (_from, _to, topic) => (topic === 'servers' ? 1_000 : 0)
          await s.emit(sender)
        }
        await s.heal()
        if (!user.isConnected) t.true(await s.move(user, newcomer))
        t.is(user.received, s.packets.length)
      },
    )
  }
}

for (const hasHistory of [true, false]) {
  history(
    `a client gets a packet that its closed server, ${hasHistory ? 'with' : 'without'} a history, never learned of`,
    2,
    async (t, s, [a, sender]) => {
      const user = await s.connect(a)
      s.partition(sender)
      await s.emit(sender)
      s.fateOf = (_from, _to, topic) => (topic === 'copy' && !hasHistory ? 'busy' : 0)
      const newcomer = await s.start(SUSPECTED_MS)
      t.true(await s.move(user, newcomer))
      await s.close(newcomer, 1_200)
      await s.heal()
      t.deepEqual([await s.move(user, sender), user.received], [true, 1])
    },
  )
}

history(
  'a client gets a packet of the other side, although the handover of its first server was late',
  2,
  async (t, s, [a, sender]) => {
    s.fateOf = (from, _to, topic) => (from === a && topic === 'copy' ? 'busy' : 0)
    await s.connect(a)
    s.partition(sender)
    const newcomer = await s.start(SUSPECTED_MS)
    const user = await s.connect(newcomer)
    await s.emit(sender)
    s.hold(newcomer, a)
    await s.close(newcomer, 1_200)
    await s.heal()
    await s.run(2_000)
    await s.repair()
    t.deepEqual([await s.move(user, a), user.received], [true, 1])
  },
)

history(
  'a packet that reaches the source of a history late outlives the deployment',
  2,
  async (t, s, [a, sender]) => {
    const user = await s.connect(a)
    user.disconnect()
    s.hold(sender, a)
    await s.emit(sender)
    await s.close(sender, 20)
    s.fateOf = (_from, to, topic) => (to === sender && topic === 'copy' ? 'busy' : 0)
    const newcomer = await s.start()
    await s.repair()
    await s.run(1_000)
    await s.close(a)
    t.deepEqual([await s.move(user, newcomer), user.received], [true, 1])
  },
)

history('a new server does not settle for the histories of other new servers', 2, async (t, s, [a, b]) => {
  const user = await s.connect(a)
  await s.close(a)
  s.fateOf = (_from, to, topic) => (to === b && topic === 'copy' ? 'busy' : 0)
  const others = [await s.start(60), await s.start(60), await s.start(60)]
  const last = await s.start(200)
  s.fateOf = () => 0
  await s.run(2_000)
  for (const server of [b, ...others]) await s.close(server)
  t.true(await s.move(user, last))
})

history('a server that closes first finishes sending its history', 2, async (t, s, [a, b]) => {
  const user = await s.connect(a)
  await s.close(a)
  s.fateOf = (_from, _to, topic) => (topic === 'recovery' ? 200 : 0)
  const newcomer = await s.start()
  await s.close(b, 1_000)
  t.true(await s.move(user, newcomer))
})

history('the history of a closing server includes its own handover', 2, async (t, s, [a, b]) => {
  const user = await s.connect(a)
  s.hold(a, b)
  await s.close(a, 20)
  const newcomer = await s.start()
  await s.repair()
  await s.close(b)
  t.true(await s.move(user, newcomer))
})

history(
  'a new server that misses the first message of a handover takes it from the history',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    while (s.clients.length <= 100) await s.connect(a)
    s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 500 : 0)
    const newcomer = await s.start()
    const { recovery } = newcomer.io.sockets.adapter as unknown as { recovery: object }
    Object.assign(recovery, { receive: () => Reflect.deleteProperty(recovery, 'receive') })
    await s.close(a, 2_000)
    await s.close(b)
    t.true(await s.move(user, newcomer))
  },
)

history('a history that arrives after a disconnect does not repeat packets', 1, async (t, s, [a]) => {
  const user = await s.connect(a)
  await s.emit(a)
  s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 500 : 0)
  t.true(await s.move(user, await s.start()))
  user.disconnect()
  await s.run(1_000)
  t.deepEqual([await s.move(user, a), user.received], [true, 1])
})

history(
  'a client of a server without a history is not replayed the packets before its session',
  2,
  async (t, s, [a, sender]) => {
    await s.emit(sender)
    await s.close(sender)
    s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 1_000 : 0)
    const newcomer = await s.start()
    t.true(await s.move(await s.connect(a), newcomer))
    const user = await s.connect(newcomer)
    t.deepEqual([await s.move(user, a), user.received], [true, 0])
  },
)

history(
  'a packet from the moment of its start is not replayed to the later clients of a server',
  1,
  async (t, s, [a]) => {
    // The delay of each answer makes the packet seem younger than the new server.
    await s.emit(a, { ms: 0.1 })
    const user = await s.connect(await s.start())
    t.deepEqual([await s.move(user, a), user.received], [true, 0])
  },
)

history(
  'a server without a history replays the packets of a closed sender that it has never met',
  3,
  async (t, s, [a, , sender]) => {
    const user = await s.connect(a)
    await s.close(a)
    await s.emit(sender)
    await s.close(sender, 0.6 * KEEP_MS)
    s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 1_000 : 0)
    t.deepEqual([await s.move(user, await s.start()), user.received], [true, 1])
  },
)

history(
  'an expired copy does not make a new server expect the expired packets after it',
  2,
  async (t, s, [a, sender]) => {
    await s.emit(sender)
    // The log of this server has the second packet of the sender, a younger packet, and then the copy of the first.
    s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 3_000 : 0)
    const source = await s.start()
    await s.emit(sender)
    await s.close(sender, 2_500)
    await s.emit(a, { ms: 1_000 })
    s.fateOf = () => 0
    await s.close(a, KEEP_MS - 3_000)
    const user = await s.connect(await s.start())
    t.true(await s.move(user, source))
  },
)

for (const how of ['has evicted', 'never had']) {
  history(
    `a client recovers from a server that never met a sender, on one that ${how} its old packets`,
    2,
    async (t, s, [a, sender]) => {
      await s.emit(sender, { ms: KEEP_MS + 6_000 })
      const target = how === 'has evicted' ? a : await s.start()
      s.partition(sender)
      const newcomer = await s.start(SUSPECTED_MS)
      const user = await s.connect(newcomer)
      await s.close(newcomer, 1_200)
      await s.emit(sender)
      await s.heal()
      t.deepEqual([await s.move(user, target), user.received], [true, 1])
    },
  )
}

// Senders of long ago

history(
  'a client recovers while only one of its servers has forgotten a closed sender',
  3,
  async (t, s, [a, b, sender]) => {
    const user = await s.connect(a)
    s.hold(sender, b)
    await s.emit(sender)
    await s.close(sender, 6_000)
    await s.repair()
    await s.run(3 * KEEP_MS - 7_000)
    for (let n = 0; n < 12; n++) {
      t.true(await s.move(user, n % 2 === 0 ? b : a))
      await s.run(1_000)
    }
  },
)

history(
  'a client recovers on a server that never got the expired last packet of a sender',
  2,
  async (t, s, [a, sender]) => {
    await s.emit(sender)
    s.partition(sender)
    await s.emit(sender)
    const target = await s.start(DEAD_MS)
    await s.heal()
    await s.close(sender)
    await s.close(a, KEEP_MS)
    t.true(await s.move(await s.connect(await s.start()), target))
  },
)

history(
  'the first packet of a running server after a long silence disconnects no client',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    t.true(await s.move(user, b))
    for (let n = 0; n < 5; n++) await s.emit(b, { ms: KEEP_MS })
    await s.emit(a)
    t.true(user.isConnected)
  },
)

history(
  'a server that has forgotten all senders and sent nothing hands its sessions over',
  1,
  async (t, s, [a]) => {
    const user = await s.connect(a)
    const b = await s.start()
    t.true(await s.move(user, b))
    await s.close(a, 4 * KEEP_MS)
    const c = await s.start()
    await s.close(b)
    t.true(await s.move(user, c))
  },
)

// Replays

history(
  'a client that lacks an expired packet gets a new session without a wait',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    user.disconnect()
    await s.emit(a, { ms: 3_000 })
    await s.close(a, KEEP_MS - 2_500)
    await s.emit(b)
    const { time } = s
    t.false(await s.move(user, b))
    t.true(s.time - time < 100)
  },
)

history('a client that moves over two lagging servers gets no packet twice', 3, async (t, s, [a, b, c]) => {
  const sender = await s.start()
  const user = await s.connect(a)
  s.hold(sender, b, c)
  await s.emit(sender)
  t.deepEqual([await s.move(user, b), await s.move(user, c)], [true, true])
  await s.repair()
  t.is(user.received, 1)
})

history(
  'a client recovers from a closed server after it has lost a long replay and a later packet',
  2,
  async (t, s, [a, b]) => {
    const user = await s.connect(a)
    user.disconnect()
    await s.emit(b, { count: 300 })
    user.dial(a)
    user.losePackets()
    await s.run(50)
    await s.emit(b)
    await s.close(a)
    t.deepEqual([await s.move(user, b), user.received], [true, 301])
  },
)

history('a client recovers a burst that it has lost after a long silence', 2, async (t, s, [a, b]) => {
  const user = await s.connect(a)
  await s.emit(a, { room: 'busy', ms: KEEP_MS + 6_000 })
  user.losePackets()
  await s.emit(a, { count: 100 })
  t.deepEqual([await s.move(user, b), user.received], [true, 100])
})

for (const isSame of [true, false]) {
  history(
    `clients that lack ${isSame ? 'the same lost packet' : 'different lost packets'} do not wait for one search each`,
    4,
    async (t, s, [a, b, c, sender]) => {
      const users: User[] = []
      while (users.length < 20) users.push(await s.connect(a))
      s.hold(sender, b, c)
      for (const user of users) {
        user.disconnect()
        if (!isSame) await s.emit(sender)
      }
      await s.emit(sender)
      sender.crash()
      await s.close(a, 1_000)
      s.fateOf = (_from, _to, topic) => (topic === 'copy' ? 500 : 0)
      const { time } = s
      for (const user of users) user.dial(b)
      await s.untilAnswered(...users)
      t.is(s.verdict.failed.length, users.length)
      // Searches begin only within `requestsTimeout`. The last one is followed by the wait of 1 s.
      t.true(s.time - time < (isSame ? 0 : 5_000) + 1_600)
    },
  )
}
