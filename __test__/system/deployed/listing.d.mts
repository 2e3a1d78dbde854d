export function listing(page: string, marker: string, edits?: Record<string, string>): string
