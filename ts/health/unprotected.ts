/** The HTTP handlers of one cluster that authenticate no caller. */
export class UnprotectedHandlers {
  /**
   * One entry for each handler. `unset` names the authentication option that was passed as undefined, if any.
   */
  readonly all: Set<{ readonly unset: string | undefined }> = new Set()
  onChange: () => void = () => {}

  /** What is wrong, for the problem `http-unprotected`; undefined if every handler is protected. */
  describe(): string | undefined {
    if (this.all.size === 0) return undefined
    const unset = [...this.all].find((handler) => handler.unset !== undefined)?.unset
    return unset === undefined
      ? 'an HTTP handler has neither `token` nor `authorize`'
      : `\`${unset}\` of an HTTP handler is undefined`
  }
}
