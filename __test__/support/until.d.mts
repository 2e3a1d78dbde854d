export function check(condition: unknown, message: string): asserts condition
export function until(
  what: string,
  timeoutMs: number,
  probe: () => Promise<boolean | string>,
  everyMs?: number,
): Promise<number>
export function sum(numbers: readonly number[]): number
