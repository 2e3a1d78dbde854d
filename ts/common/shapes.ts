/**
 * A type guard for data from another member. It never throws. Extra fields and elements pass, so that later
 * versions can add some.
 */
export type Shape<T> = (value: unknown) => value is T

/** For payloads that are ignored, or that belong to the application. */
export const isAnything = (_value: unknown): _value is unknown => true
export const isString = (value: unknown): value is string => typeof value === 'string'
export const isBoolean = (value: unknown): value is boolean => typeof value === 'boolean'
/** A finite number. */
export const isNumber = (value: unknown): value is number => Number.isFinite(value)
/** A safe integer that is not negative. */
export const isCount = (value: unknown): value is number => Number.isSafeInteger(value) && Number(value) >= 0
export const isBuffer = (value: unknown): value is Buffer => Buffer.isBuffer(value)
export const isList = (value: unknown): value is unknown[] => Array.isArray(value)
/** An object that is not an array. */
export const isRecord = (value: unknown): value is Record<string, unknown> =>
  typeof value === 'object' && value !== null && !Array.isArray(value)

/** One of these values. */
export const oneOf =
  <const T>(...allowed: T[]): Shape<T> =>
  (value): value is T =>
    allowed.includes(value as T)

export const either =
  <A, B>(a: Shape<A>, b: Shape<B>): Shape<A | B> =>
  (value): value is A | B =>
    a(value) || b(value)

export const optional =
  <T>(shape: Shape<T>): Shape<T | undefined> =>
  (value): value is T | undefined =>
    value === undefined || shape(value)

export const listOf =
  <T>(shape: Shape<T>): Shape<T[]> =>
  (value): value is T[] =>
    Array.isArray(value) && value.every((item) => shape(item))

/** An array that begins with elements of these shapes. */
export const tupleOf =
  <T extends unknown[]>(...shapes: { [I in keyof T]: Shape<T[I]> }): Shape<T> =>
  (value): value is T =>
    Array.isArray(value) && shapes.every((shape, index) => shape(value[index]))

/**
 * An object whose fields have these shapes. `T` may have further fields, which the receiver must not rely on.
 */
export function recordOf<T extends object>(shapes: { [K in keyof T]?: Shape<T[K] | undefined> }): Shape<T> {
  const fields = Object.entries(shapes) as [string, Shape<unknown>][]
  return (value): value is T => isRecord(value) && fields.every(([name, shape]) => shape(value[name]))
}
