type Primitive = string | number | boolean | bigint | symbol | null | undefined
/**
 * Types that a JSON round trip preserves. Matching them first stops the compiler from recursing forever into
 * types such as `JsonValue`.
 */
type Unchanged = Primitive | readonly Unchanged[] | { readonly [name: string]: Unchanged }

/**
 * The type of a value after a JSON round trip: anything with `toJSON` becomes its result, so a `Date` becomes
 * a string.
 */
export type FromJson<V> = 0 extends 1 & V
  ? V
  : V extends Unchanged
    ? V
    : V extends {
          /** Returns what JSON stores in place of the value. */
          toJSON(...args: never[]): infer R
        }
      ? R
      : V extends (...args: never[]) => unknown
        ? V
        : V extends object
          ? { [K in keyof V]: FromJson<V[K]> }
          : V
