// The types of the parts of servers.mjs that TypeScript files use.

export function missing(kind: string): string | undefined
export function startServer(
  kind: 'redis',
  directory?: string,
): Promise<{ port: number; pid: number; stop(): Promise<void> }>
