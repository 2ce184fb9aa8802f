// Numbers and times for people, formatted as the commands do. The Go package gossip/base/human is the
// original; a test compares the two.

// count separates thousands: 1,234,567.
export function count(n) {
  return String(Math.trunc(n)).replace(/\B(?=(\d{3})+$)/g, ',')
}

// backlog returns the records of an api.Backlog: 10, or ≤ 1,010 if that is only a bound.
export function backlog({records, at_most, lingering = 0}) {
  return (at_most ? '≤ ' : '') + count(records - lingering)
}

// plural returns a number of things: 1 record, 2 batches, 3,600 records.
export function plural(n, noun) {
  if (n === 1) return `1 ${noun}`
  return `${count(n)} ${noun}${noun.endsWith('ch') ? 'es' : 's'}`
}

// bytes returns a size in powers of 1024, rounded up like `df -h`: 155B, 4.0KiB, 1.5MiB, 70GiB.
export function bytes(n) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB']
  let unit = 0
  for (; n >= 1024; unit++) n /= 1024
  if (unit === 0) return `${Math.trunc(n)}B`
  const tenths = Math.ceil(n * 10)
  if (tenths < 100) return (tenths / 10).toFixed(1) + units[unit]
  n = Math.ceil(n)
  return n === 1024 ? `1.0${units[unit + 1]}` : n + units[unit]
}

// seconds returns a duration in its two largest units: 45s, 3m, 2h5m, 3d4h. It is "-" if s is negative.
export function seconds(s) {
  if (s < 0) return '-'
  const minutes = Math.floor(s / 60), hours = Math.floor(s / 3600)
  if (s < 60) return `${Math.floor(s)}s`
  if (minutes < 60) return `${minutes}m`
  if (hours < 24) return `${hours}h${minutes % 60}m`
  return `${Math.floor(hours / 24)}d${hours % 24}h`
}

// version returns a version without its commit: 0.9.0+12 for "0.9.0+12.g2ad84d3 (2ad84d37d1c0)".
export function version(text) {
  return text.split(/[ -]|\.g/)[0]
}

// between returns the time from one RFC 3339 time to a later one. Both must be by the same clock: a gateway's may be wrong.
export function between(from, to) {
  return seconds(Math.max(0, Date.parse(to) - Date.parse(from)) / 1000)
}

// clock returns the time of a Date or of milliseconds since 1970: 14:07:09, or 14:07.
export function clock(time, withSeconds = true) {
  return new Date(time).toTimeString().slice(0, withSeconds ? 8 : 5)
}

// rate returns a number a second: 0, 3.5, 1,200.
export function rate(perSecond) {
  return perSecond > 0 && perSecond < 10 ? perSecond.toFixed(1) : count(Math.round(perSecond))
}

// moment returns a time with its date, unless that is today: 14:07:09, or 2026-03-01 14:07:09.
export function moment(time) {
  const t = new Date(time)
  return t.toDateString() === new Date().toDateString() ? clock(t) : `${date(t)} ${clock(t)}`
}

// instant is moment with milliseconds: 14:07:09.250.
export function instant(time) {
  return `${moment(time)}.${String(new Date(time).getMilliseconds()).padStart(3, '0')}`
}

// timeOf returns the text for the time or the age of a message, with a mark if its gateway's clock was not set.
export function timeOf({time_uncertain}, text) {
  return time_uncertain ? `${text} (clock not set)` : text
}

// date returns the local date of a Date: 2026-03-01.
export function date(t) {
  return [t.getFullYear(), t.getMonth() + 1, t.getDate()].map(n => String(n).padStart(2, '0')).join('-')
}
