// The types of the parts of lab.mjs that TypeScript files use.

export const PORT: number

export class Lab {
  connect(machines: Record<string, Record<string, string[]>>, networks?: string[]): void
  attach(name: string, machine: Record<string, string[]>, mac?: string): void
  ip(machine: string, command: string): void
  launcher(machine: string): string[]
  run(machine: string, line: string[]): void
  cut(machine: string, addresses: string[], protocol?: string): void
  heal(): void
  drop(): void
}

export function obstacle(): string | undefined
