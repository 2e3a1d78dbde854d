/** The methods of a driver whose items stay in this process. */
interface LocalDriver {
  hasItem(key: string): Promise<boolean>
  getItem(key: string): Promise<string | null>
  setItem(key: string, value: string): Promise<void>
  removeItem(key: string): Promise<void>
  getKeys(base: string): Promise<string[]>
  clear(base: string): Promise<void>
  watch(): Promise<() => void>
  dispose(): void
}

/** Creates an in-process driver for use during a build, when no member starts. */
export function inMemoryDriver(): LocalDriver {
  const items = new Map<string, string>()
  const keysOf = (base = ''): string[] => [...items.keys()].filter((key) => key.startsWith(base))
  return {
    hasItem: async (key) => items.has(key),
    getItem: async (key) => items.get(key) ?? null,
    setItem: async (key, value) => void items.set(key, value),
    removeItem: async (key) => void items.delete(key),
    getKeys: async (base) => keysOf(base),
    async clear(base) {
      for (const key of keysOf(base)) items.delete(key)
    },
    watch: async () => () => {},
    dispose() {},
  }
}
