import test from 'ava'
import { Rooms } from '../../ts/presence/rooms.js'
import { check, type Trouble } from './presence-checker.js'

/** `PRESENCE_SEEDS=1000 npx ava __test__/simulation/presence-histories.spec.ts` tries more. */
const SEEDS = Number(process.env.PRESENCE_SEEDS ?? 10)
const FROM = Number(process.env.PRESENCE_SEED ?? 1)

const TROUBLES: Readonly<Record<string, readonly Trouble[]>> = {
  'no trouble': [],
  'servers that start apart': ['apart'],
  partitions: ['cut'],
  'servers that crash, leave and come back': ['crash', 'leave'],
  'event loops that stand still': ['pause'],
  'a slow network': ['slow', 'crash'],
  'all of it': ['apart', 'cut', 'crash', 'leave', 'pause', 'slow'],
}

for (const [name, troubles] of Object.entries(TROUBLES)) {
  test.serial(`all servers show who is there: ${name}`, async (t) => {
    t.timeout(SEEDS * 10_000)
    for (let seed = FROM; seed < FROM + SEEDS; seed++)
      t.deepEqual(await check(seed, troubles), [], `seed ${seed}`)
  })
}

test.serial('the checker notices if people of dead servers stay', async (t) => {
  const { drop } = Rooms.prototype
  Rooms.prototype.drop = () => {}
  try {
    t.not((await check(FROM, ['crash'])).length, 0)
  } finally {
    Rooms.prototype.drop = drop
  }
})
