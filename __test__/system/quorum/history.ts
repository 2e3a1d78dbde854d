// What the processes record under faults, and the checks of that record.

/** Milliseconds on the machine's monotonic clock, which all processes share. */
export const now = (): number => Number(process.hrtime.bigint()) / 1e6

export interface Span {
  from: number
  to: number
}

/** The lease was valid at some moment of the span, even if its process was paused there. */
export interface Sample extends Span {
  kind: 'lease'
  lock: string
  holder: string
  token: number
}

/** An increment that was called and confirmed within the span. */
export interface Update extends Span {
  kind: 'update'
  value: number
}

export type Entry = Sample | Update

export interface History {
  entries: Entry[]
  /** From the last flush of processes until they were killed. Updates of that time may be on no disk. */
  unsaved: Span[]
}

const overlap = (a: Span, b: Span): boolean => a.from < b.to && b.from < a.to

/** One item for each lease, which had begun by `from` and had not ended before `to`. */
export function leasesOf({ entries }: History): Sample[] {
  const leases = new Map<string, Sample>()
  for (const sample of entries) {
    if (sample.kind !== 'lease') continue
    const id = `${sample.lock}/${sample.holder}/${sample.token}`
    leases.set(id, { ...sample, from: leases.get(id)?.from ?? sample.to, to: sample.from })
  }
  return [...leases.values()]
}

/** The confirmed updates that no crash may undo. */
export function durableUpdatesOf({ entries, unsaved }: History): Update[] {
  const updates = entries.filter((entry) => entry.kind === 'update')
  return updates.filter((update) => !unsaved.some((span) => overlap(span, update)))
}

function leaseViolation(a: Sample, b: Sample): string | undefined {
  if (a.lock !== b.lock) return undefined
  const pair = `'${a.lock}' with token ${a.token} on ${a.holder} and ${b.token} on ${b.holder}`
  if (overlap(a, b)) return `two holders: ${pair}`
  const isFalling = (first: Sample, second: Sample) => first.from < second.to && first.token > second.token
  if (a.token === b.token || isFalling(a, b) || isFalling(b, a)) return `the token does not rise: ${pair}`
  return undefined
}

function updateViolation(a: Update, b: Update): string | undefined {
  const isUndone = (first: Update, second: Update) => first.to < second.from && first.value > second.value
  if (a.value === b.value || isUndone(a, b) || isUndone(b, a))
    return `repeated update: ${a.value} and ${b.value}`
  return undefined
}

function checkPairs<T>(items: T[], violation: (a: T, b: T) => string | undefined): string[] {
  return items.flatMap((later, index) =>
    items.slice(0, index).flatMap((earlier) => violation(earlier, later) ?? []),
  )
}

export const violationsOf = (history: History): string[] => [
  ...checkPairs(leasesOf(history), leaseViolation),
  ...checkPairs(durableUpdatesOf(history), updateViolation),
]
