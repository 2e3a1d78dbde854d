import type { Step } from '../playback.ts'

const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)')

/** The position in one recording, which can still be growing. */
export class Player {
  isPlaying = true
  #id: number | undefined
  #steps: readonly Step[] = []
  #recordedMs = 0
  #atMs = 0

  get steps(): readonly Step[] {
    return this.#steps
  }

  /** The step that is being played, or that was just completed. Undefined at the start. */
  get step(): Step | undefined {
    return this.#steps.findLast(({ fromMs }) => fromMs < this.#atMs)
  }

  /** The number of steps that have begun. */
  get position(): number {
    return this.#steps.filter(({ fromMs }) => fromMs < this.#atMs).length
  }

  /** The moment to draw. With reduced motion nothing glides, and a step appears whole. */
  get shownMs(): number {
    return reducedMotion.matches ? Math.min(this.step?.toMs ?? 0, this.#recordedMs) : this.#atMs
  }

  get isAtEnd(): boolean {
    return this.#atMs >= (this.#steps.at(-1)?.toMs ?? 0)
  }

  /** Takes the current state of a recording. One with a new `id` plays from its start. */
  load(id: number | undefined, steps: readonly Step[], recordedMs: number): void {
    if (id !== this.#id) this.replay()
    this.#id = id
    this.#steps = steps
    this.#recordedMs = recordedMs
  }

  replay(): void {
    this.#atMs = 0
    this.isPlaying = true
  }

  /** Pauses at the end of this many steps, or as far as they are recorded. */
  seek(position: number): void {
    const step = this.#steps[Math.min(position, this.#steps.length) - 1]
    this.#atMs = Math.min(step?.toMs ?? 0, this.#recordedMs)
    this.isPlaying = false
  }

  /** Completes the current step, or else the next one. */
  stepOn(): void {
    const isComplete = this.#atMs >= (this.step?.toMs ?? 0)
    this.seek(this.position + (isComplete ? 1 : 0))
  }

  /** Plays for `elapsedMs` of real time, and skips the gaps between steps. */
  advance(elapsedMs: number, isSlow: boolean): void {
    let leftMs = this.isPlaying ? elapsedMs : 0
    for (const { fromMs, toMs, playMs, fastPlayMs } of this.#steps) {
      if (toMs <= this.#atMs) continue
      if (leftMs <= 0 || fromMs >= this.#recordedMs) return
      const rate = (toMs - fromMs) / (isSlow ? playMs : fastPlayMs)
      const startMs = Math.max(this.#atMs, fromMs)
      this.#atMs = Math.min(startMs + rate * leftMs, toMs, this.#recordedMs)
      if (this.#atMs < toMs) return
      leftMs -= (toMs - startMs) / rate
    }
  }
}
