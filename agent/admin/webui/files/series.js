// The numeric fields of a topic's messages over time, in bounded memory.

const buckets = 1000 // per range; about one for each pixel
const maxFields = 64

// Series keeps the lowest and the highest value of each field in each bucket of time, so that a plot shows every peak however
// many messages it covers. Times are in Unix milliseconds, and may be added in any order.
export class Series {
  #fields = new Map() // by name: a Map from the bucket's number to [low, high], each a [time, value]
  #step = 1           // the length of a bucket

  get names() {
    return [...this.#fields.keys()]
  }

  add(name, time, value) {
    if (!this.#fields.has(name)) {
      if (this.#fields.size >= maxFields) return
      this.#fields.set(name, new Map())
    }
    const field = this.#fields.get(name)
    this.#put(field, [time, value])
    while (field.size > 2 * buckets) this.#coarsen()
  }

  #put(field, point) {
    const key = Math.floor(point[0] / this.#step)
    const [low, high] = field.get(key) ?? [point, point]
    field.set(key, [point[1] < low[1] ? point : low, point[1] > high[1] ? point : high])
  }

  #coarsen() {
    this.#step *= 2
    for (const field of this.#fields.values()) {
      const points = [...field.values()].flat()
      field.clear()
      points.forEach(point => this.#put(field, point))
    }
  }

  // dropBefore forgets the values before a time.
  dropBefore(time) {
    for (const field of this.#fields.values()) {
      for (const [key, points] of field) if (points.every(([t]) => t < time)) field.delete(key)
    }
  }

  // points returns a field's [time, value] pairs, oldest first.
  points(name) {
    return [...new Set([...this.#fields.get(name)?.values() ?? []].flat())].sort((a, b) => a[0] - b[0])
  }
}
