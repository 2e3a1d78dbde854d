/** Reads a required environment variable, so that a server with a missing secret does not start. */
export function env(name: string): string {
  const value = process.env[name]
  if (!value) throw new Error(`the environment variable ${name} is not set: see wiki.env`)
  return value
}
