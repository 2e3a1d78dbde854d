import { version } from './version.ts'

const symbolOf = (name: string): symbol => Symbol.for(`hearsay ${version()} ${name}`)

/**
 * Returns a singleton that all loaded copies of this hearsay version share within a thread. A module variable
 * is not enough, because a framework can put a copy of hearsay into each of its bundles, and load them again
 * after a hot reload.
 */
export function perProcess<T extends object>(name: string, make: () => T): T {
  const globals = globalThis as Record<symbol, T | undefined>
  const key = symbolOf(name)
  globals[key] ??= make()
  return globals[key]
}

/**
 * Makes `instanceof type` also accept instances that were created by another bundled copy of this hearsay
 * version. Subclasses keep the ordinary check.
 */
export function brandAcrossCopies(type: { readonly prototype: object }, name: string): void {
  const brand = symbolOf(`class ${name}`)
  Object.defineProperty(type.prototype, brand, { value: true })
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      if (this !== type) return Function.prototype[Symbol.hasInstance].call(this, value)
      return typeof value === 'object' && value !== null && brand in value
    },
  })
}
