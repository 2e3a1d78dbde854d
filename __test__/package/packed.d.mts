export function install(folder: string): Promise<{ app: string }>
