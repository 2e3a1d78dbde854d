import test from 'ava'
import { Rooms } from '../../ts/presence/rooms.ts'
import { seeds } from '../support/seeded.ts'
import { check, type Trouble } from './presence-checker.ts'

const { first: FROM, count: SEEDS } = seeds(10)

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
