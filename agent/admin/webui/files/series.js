// The numeric fields of a topic's messages over time, in bounded memory.

const buckets = 1000 // per range; about one for each pixel
const maxFields = 64

// Series keeps the lowest and the highest value of each field in each bucket of time, so that a plot shows every peak however
// many messages it covers. Times are in Unix milliseconds, and may be added in any order.
export class Series {
  #fields = new Map() // by name: a Map from the bucket's number to [low, high], each a [time, value, offset]
  #step = 1           // the length of a bucket

  get names() {
    return [...this.#fields.keys()]
  }

  // add adds a value, and reports whether there is room for its field. offset orders the values of one millisecond.
  add(name, time, value, offset = 0) {
    if (!this.#fields.has(name)) {
      if (this.#fields.size >= maxFields) return false
      this.#fields.set(name, new Map())
    }
    const field = this.#fields.get(name)
    this.#put(field, [time, value, offset])
    while (field.size > 2 * buckets) this.#coarsen()
    return true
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

  // dropBefore forgets the buckets before a time, and the fields that have no others.
  dropBefore(time) {
    for (const [name, field] of this.#fields) {
      for (const key of field.keys()) if ((key + 1) * this.#step <= time) field.delete(key)
      if (!field.size) this.#fields.delete(name)
    }
  }

  // points returns a field's values from a time on, oldest first, each as [time, value, offset].
  points(name, since = -Infinity) {
    const all = new Set([...this.#fields.get(name)?.values() ?? []].flat())
    return [...all].filter(([time]) => time >= since).sort((a, b) => a[0] - b[0] || a[2] - b[2])
  }
}
