/** Created at the first use, because that loads locale data. */
let collator: Intl.Collator | undefined

/** Compares names as people sort them: `p2` comes before `p10`. */
export function compareNaturally(a: string, b: string): number {
  collator ??= new Intl.Collator('en', { numeric: true })
  return collator.compare(a, b) || Number(a > b) - Number(a < b)
}
