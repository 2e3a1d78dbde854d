/** What the division needs to know of a worker. */
export interface Candidate {
  /** The keys in its list. Workers with equal lists should share one set, which is then scanned only once. */
  readonly accepts: ReadonlySet<string>
  /** The keys that the previous division gave it, oldest first. */
  readonly previous: readonly string[]
  /** At least 0 and below 1. If the keys do not divide evenly, the workers with the lowest ranks get one more. */
  readonly rank: number
  /** Whether the previous division did not have this worker. */
  readonly isNew: boolean
}

interface Share extends Candidate {
  readonly keys: Set<string>
}

/** Orders shares by size, and those of equal size by rank. */
const loadOf = ({ keys, rank }: Share): number => keys.size + rank

/** Only a new worker takes a key for its rank, so that a change of the list moves no key needlessly. */
const mayTake = (taker: Share, giver: Share): boolean =>
  giver.keys.size >= taker.keys.size + 2 || (taker.isNew && loadOf(giver) > loadOf(taker) + 1)

/**
 * Gives each key to one worker that accepts it, and returns the keys of each worker, oldest first.
 *
 * A key stays with its previous worker, unless another worker that accepts it has at least two keys fewer. A new
 * worker with a lower rank needs only one fewer, or the first worker would keep every job that has a single key.
 */
export function divide(workers: readonly Candidate[]): string[][] {
  const placed = new Set<string>()
  const place = (key: string, share: Share): void => {
    placed.add(key)
    share.keys.add(key)
  }
  const shares = workers.map((worker) => {
    const { accepts, previous } = worker
    const share: Share = { ...worker, keys: new Set() }
    for (const key of previous) if (accepts.has(key) && !placed.has(key)) place(key, share)
    return share
  })
  for (const list of new Set(workers.map(({ accepts }) => accepts)))
    for (const key of list) if (!placed.has(key)) place(key, smallestThatAccepts(key, shares))
  // Each move narrows a difference, so this terminates.
  while (moveToSmallerShares(shares));
  return shares.map(({ keys }) => [...keys])
}

function smallestThatAccepts(key: string, shares: readonly Share[]): Share {
  let smallest: Share | undefined
  for (const share of shares)
    if ((smallest === undefined || loadOf(share) < loadOf(smallest)) && share.accepts.has(key))
      smallest = share
  return smallest as Share
}

/** Fills the smallest shares from the largest, one key at a time. Returns whether any key moved. */
function moveToSmallerShares(shares: readonly Share[]): boolean {
  /** For each share that may still grow: the keys that it accepts from each other share, as far as examined. */
  const takers = new Map<Share, Map<Share, string[]>>(shares.map((share) => [share, new Map()]))
  let hasMoved = false
  while (takers.size > 0) {
    const [taker, offers] = [...takers].reduce((a, b) => (loadOf(b[0]) < loadOf(a[0]) ? b : a))
    if (takeOne(taker, offers, shares)) hasMoved = true
    else takers.delete(taker)
  }
  return hasMoved
}

/** Moves a key to `taker` from the largest share that has a suitable one. Returns false if none has. */
function takeOne(taker: Share, offers: Map<Share, string[]>, shares: readonly Share[]): boolean {
  const givers = shares.filter((giver) => mayTake(taker, giver))
  for (const giver of givers.sort((a, b) => loadOf(b) - loadOf(a))) {
    const offer = offers.get(giver) ?? [...giver.keys].filter((key) => taker.accepts.has(key))
    offers.set(giver, offer)
    // Take the newest key, which may not have started yet.
    for (let key = offer.pop(); key !== undefined; key = offer.pop()) {
      if (!giver.keys.delete(key)) continue
      taker.keys.add(key)
      return true
    }
  }
  return false
}
