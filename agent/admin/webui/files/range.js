// The time range of a topic's messages, and the form that chooses it. A range has its length in seconds, which may be Infinity,
// and its last millisecond in until, or none if it ends now. Times are in Unix milliseconds.

import {choice, choose} from './address.js'
import {field, showText} from './dom.js'
import * as human from './human.js'

const defaultSeconds = 3600
const maxSeconds = 1e9 // a longer range is the same as all
const minSelection = 10 // milliseconds

const form = document.querySelector('#topic form')
const presets = [...form.range].map(radio => Number(radio.value))

let shown // the range in the form

// chosenRange returns the range in the page's address. isDefault says that there is none.
export function chosenRange() {
  const seconds = Number(choice('range')), until = Date.parse(choice('until'))
  return {
    seconds: seconds > maxSeconds ? Infinity : seconds > 0 ? seconds : defaultSeconds,
    until: until > 0 ? until : undefined,
    isDefault: !(seconds > 0 || until > 0),
  }
}

// wider returns the next longer range of the form, or undefined.
export function wider(range) {
  const seconds = presets.find(s => s > range.seconds)
  return seconds && {...range, seconds}
}

// firstTime returns the first millisecond of a range, or -Infinity.
export function firstTime({seconds, until}, now) {
  return (until ?? now) + 1 - Math.round(seconds * 1000)
}

// isSelection reports whether a range was selected in the plot.
export function isSelection({seconds}) {
  return !presets.includes(seconds)
}

// iso returns a time in RFC 3339 format, or undefined for no limit.
export function iso(time) {
  return Number.isFinite(time) ? new Date(time).toISOString() : undefined
}

export function showRange(range) {
  shown = range
  for (const radio of form.range) radio.checked = Number(radio.value) === range.seconds
  if (range.until === undefined) form.until.value = ''
  else if (!isInForm(range.until)) form.until.value = `${human.date(new Date(range.until))}T${human.clock(range.until)}` // not while typing
  form.live.hidden = !range.until
  showText(field(form, 'span'), describe(range))
}

// describe returns the ends of a range, unless its button says it all.
function describe(range) {
  if (!range.until) return isSelection(range) && `The last ${human.seconds(range.seconds)}`
  const format = isSelection(range) ? human.instant : human.moment, first = firstTime(range)
  return `${first > -Infinity ? `${format(first)} to` : 'Up to'} ${format(range.until)}`
}

// untilInForm returns the last millisecond of the second in the form, or undefined.
function untilInForm() {
  return form.until.value ? new Date(form.until.value).getTime() + 999 : undefined
}

function isInForm(until) {
  return untilInForm() === Math.floor(until / 1000) * 1000 + 999
}

// chooseRange puts a range in the page's address, along with the field that is plotted.
function chooseRange({seconds, until}, options) {
  choose({field: document.querySelector('#topic figure select').value, range: seconds, until: iso(until)}, options)
}

// select chooses the range between two times of the plot.
export function select(from, to) {
  const first = Math.floor(from), until = Math.max(Math.ceil(to), first + minSelection)
  chooseRange({seconds: (until + 1 - first) / 1000, until})
}

form.addEventListener('change', ({target}) => {
  const isTyping = target === form.until
  if (isTyping && !form.until.validity.valid) return
  const until = isInForm(shown.until) ? shown.until : untilInForm()
  chooseRange({seconds: Number(form.range.value) || shown.seconds, until}, {replace: isTyping && Boolean(shown.until)})
})
form.addEventListener('submit', event => event.preventDefault())
form.live.addEventListener('click', () => chooseRange({seconds: isSelection(shown) ? defaultSeconds : shown.seconds}))
