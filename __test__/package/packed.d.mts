export function install(
  folder: string,
  options?: { binaries?: string; name?: string; alias?: string },
): Promise<{ app: string }>

export function exampleFiles(): Record<string, string>

export function runExamples(
  app: string,
  node?: string[],
  examples?: Record<string, string>,
): Promise<{ name: string; ok: boolean; output?: string }[]>
