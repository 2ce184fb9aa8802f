// The stored messages of one topic in a range, in bounded memory. The server pages backward through the logs, and then sends
// what is new.

import {get} from './server.js'
import {numbers} from './payload.js'
import {firstTime, iso} from './range.js'
import {Series} from './series.js'

const maxMessages = 1000    // that are kept for the list; the series covers all
const maxCharacters = 4e6   // in those messages
const lateTime = 60_000     // milliseconds after its time in which a message may still be committed
const maxClockStep = 60_000 // milliseconds; a smaller one may just be a slow response

// newestFirst compares two messages. Within a log the offsets decide, since times can be equal, or go backward.
export function newestFirst(a, b) {
  return a.log === b.log ? b.offset - a.offset : b.time - a.time
}

export class Messages {
  list = []             // the newest ones, newest first
  series = new Series() // the numbers of all
  count = 0             // how many have been read
  now                   // the gateway's time at the last response
  reached               // how far back the search has come
  problem               // why some are missing

  #newest = new Map()   // by field: the newest message that has it, without its payload, and its value
  #waiting = []         // the topics.Waiting of the last response
  #end                  // the cursor for newer messages
  #skew                 // between the gateway's clock and the browser's
  #cutTime = -Infinity  // of the newest message that did not fit into the list

  constructor(topic, range) {
    this.topic = topic
    this.range = range
  }

  // since is the first millisecond of the range, which moves if the range ends now.
  get since() {
    return firstTime(this.range, this.now)
  }

  // isCut reports whether the range has older messages than the list.
  get isCut() {
    return this.#cutTime > -Infinity && this.#cutTime >= this.since
  }

  // mayChange reports whether another read may have news.
  get mayChange() {
    const hasEnded = this.now > this.range.until + lateTime
    return !hasEnded || this.list.some(m => this.waiting(m))
  }

  // newest returns the time and the value of the newest message with a field, or undefined.
  newest(name) {
    const m = this.#newest.get(name)
    return m?.time >= this.since ? [m.time, m.value] : undefined
  }

  // waiting returns the topics.Waiting that a message is in, or undefined.
  waiting(m) {
    return this.#waiting.find(w => w.log === m.log && w.from <= m.offset && m.offset < w.to)
  }

  // read reads all messages that it has not read yet, and yields after each page.
  async *read() {
    const {seconds, until} = this.range
    const since = until ? iso(this.since) : seconds < Infinity && `${seconds}s`
    const parameters = {topic: this.topic, after: this.#end, since, until: iso(until)}
    do {
      const page = await get('topics/messages', parameters)
      if (!parameters.before) this.#end = page.end
      parameters.before = page.next
      this.problem ??= page.problem && `Some messages can't be read: ${page.problem}`
      this.#setNow(Date.parse(page.time))
      this.reached = page.reached
      this.#waiting = page.waiting ?? []
      this.count += page.messages.length
      this.#addNumbers(page.messages)
      this.#addToList(page.messages)
      yield
    } while (parameters.before)
  }

  #setNow(now) {
    const skew = now - Date.now()
    if (Math.abs(skew - this.#skew) > maxClockStep) throw new Error('The clock was set, so the messages are read again.') // with corrected times
    this.#skew = skew
    this.now = now
  }

  #addNumbers(messages) {
    for (const m of messages) {
      const {log, offset, time} = m
      for (const [name, value] of numbers(m)) {
        const known = this.#newest.get(name), isKept = this.series.add(name, time, value, offset)
        if (isKept && (!known || newestFirst(m, known) < 0)) this.#newest.set(name, {log, offset, time, value})
      }
    }
    this.series.dropBefore(this.since)
    const {names} = this.series
    for (const name of this.#newest.keys()) if (!names.includes(name)) this.#newest.delete(name)
  }

  #addToList(messages) {
    const {since} = this, all = [...messages, ...this.list].filter(m => m.time >= since).sort(newestFirst)
    let characters = 0
    this.list = all.slice(0, maxMessages).filter(m => (characters += (m.text ?? m.base64 ?? '').length) < maxCharacters)
    this.#cutTime = Math.max(this.#cutTime, all[this.list.length]?.time ?? -Infinity)
  }
}
