// The published gossip algorithms, in synchronous rounds. The papers give their expected rounds only up to an
// additive constant, so this model supplies the values.

export type Style = 'push' | 'pull' | 'push-pull'

const RUNS = 1_000

/** Each member calls one random peer in each round. What it learns counts from the next round. */
function spread(style: Style, members: number, random: () => number): number {
  let informed = new Set([0])
  let rounds = 0
  while (informed.size < members) {
    const next = new Set(informed)
    for (let caller = 0; caller < members; caller++) {
      const peer = (caller + 1 + Math.floor(random() * (members - 1))) % members
      if (style !== 'pull' && informed.has(caller)) next.add(peer)
      if (style !== 'push' && informed.has(peer)) next.add(caller)
    }
    informed = next
    rounds++
  }
  return rounds
}

/** Returns the mean rounds until all members have a rumor. The result is the same in every call. */
export function publishedRounds(style: Style, members: number): number {
  // Lehmer's generator, because Math.random has no seed.
  let state = 1
  const random = (): number => {
    state = (state * 48_271) % 0x7fff_ffff
    return state / 0x7fff_ffff
  }
  let total = 0
  for (let run = 0; run < RUNS; run++) total += spread(style, members, random)
  return total / RUNS
}
