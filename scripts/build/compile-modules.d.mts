export function compileModules(directories: string[], target: string): Promise<void>
