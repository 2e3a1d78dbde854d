// A background task that runs until its process exits.
export const task = () => new Promise(() => {})
