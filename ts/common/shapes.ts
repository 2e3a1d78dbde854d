/**
 * A type guard for data from another member. It never throws. It accepts extra fields and array elements, so
 * that later releases can add some.
 */
export type Shape<T> = (value: unknown) => value is T

/** Accepts any value. Use it for payloads that are ignored, or that only the application interprets. */
export const isAnything = (_value: unknown): _value is unknown => true
export const isString = (value: unknown): value is string => typeof value === 'string'
export const isBoolean = (value: unknown): value is boolean => typeof value === 'boolean'
/** Whether a value is a finite number. */
export const isNumber = (value: unknown): value is number => Number.isFinite(value)
/** Whether a value is a non-negative safe integer. */
export const isCount = (value: unknown): value is number => Number.isSafeInteger(value) && Number(value) >= 0
export const isBuffer = (value: unknown): value is Buffer => Buffer.isBuffer(value)
export const isList = (value: unknown): value is unknown[] => Array.isArray(value)
/** Whether a value is an object or an array, and not null. */
export const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null
/** Whether a value is an object other than null or an array. */
export const isRecord = (value: unknown): value is Record<string, unknown> =>
  typeof value === 'object' && value !== null && !Array.isArray(value)

/** Builds a type guard that accepts only the given values. */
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

/** Builds a type guard for an array whose first elements pass the given guards, in order. */
export const tupleOf =
  <T extends unknown[]>(...shapes: { [I in keyof T]: Shape<T[I]> }): Shape<T> =>
  (value): value is T =>
    Array.isArray(value) && shapes.every((shape, index) => shape(value[index]))

/**
 * Builds a type guard for an object whose fields pass the given guards. Fields of `T` without a guard are not
 * validated, so the receiver must not rely on them.
 */
export function recordOf<T extends object>(shapes: { [K in keyof T]?: Shape<T[K] | undefined> }): Shape<T> {
  const fields = Object.entries(shapes) as [string, Shape<unknown>][]
  return (value): value is T => isRecord(value) && fields.every(([name, shape]) => shape(value[name]))
}
