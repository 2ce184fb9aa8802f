// The stored messages of one topic: a list, and a plot of a numeric field. The server pages backward through the logs, and then
// sends what is new.

import {field, fill, list, options, setText, showText} from './dom.js'
import {get, Rejected} from './server.js'
import {showDownload} from './download.js'
import * as human from './human.js'
import {format, numbers, preview} from './payload.js'
import {Series} from './series.js'
import {plotValues} from './values.js'

const pollInterval = 1000   // milliseconds
const retryInterval = 5000
const maxMessages = 1000    // that are kept for the list; the plot covers all
const maxCharacters = 4e6   // in those messages
const firstRows = 10, moreRows = 100
const notMeasurements = /^(t|ts|time|timestamp|seq|n|id)$/i // fields that are not plotted first

const section = document.getElementById('topic')
const form = section.querySelector('form')
const fieldChoice = section.querySelector('figure select')
const more = section.querySelector('.more')

let topic = null // that is shown
let query        // the state of the running query; replacing it stops the previous one

// showTopic shows a topic, or none for null.
export function showTopic(name) {
  if (name === topic) return
  topic = name
  section.hidden = topic === null
  document.getElementById('no-topic').hidden = topic !== null
  document.body.classList.toggle('has-topic', topic !== null)
  query = undefined
  if (topic === null) return
  setText(field(section, 'name'), topic)
  showText(field(section, 'downloadError'))
  options(fieldChoice, [])
  form.reset()
  if (section.getBoundingClientRect().top < 0) section.scrollIntoView()
  start({widens: true})
}

form.addEventListener('change', () => start())
form.addEventListener('submit', event => event.preventDefault())
form.live.addEventListener('click', () => {
  form.until.value = ''
  if (form.range.value === '') form.reset() // the range was a selection in the plot
  start()
})
fieldChoice.addEventListener('change', draw)
more.addEventListener('click', () => {
  query.rows += moreRows
  draw()
})

// zoom shows the messages between two times, which the user has selected in the plot.
function zoom(since, until) {
  const end = new Date(Math.ceil(until / 1000) * 1000)
  form.until.value = `${human.date(end)}T${human.clock(end)}`
  for (const radio of form.range) radio.checked = false
  start({seconds: Math.ceil((end - since) / 1000)})
}

// start runs a new query. If it widens, an empty range is replaced by the next longer one.
async function start({widens = false, seconds = form.range.value === '' ? query.seconds : Number(form.range.value)} = {}) {
  const until = form.until.value ? new Date(form.until.value).getTime() + 999 : undefined
  const q = query = {topic, seconds, until, series: new Series(), messages: [], waiting: [], count: 0, rows: firstRows, isLoading: true}
  draw()
  try {
    await read(q)
    q.isLoading = false
    if (q !== query) return
    const longer = [...form.range].find(radio => Number(radio.value) > seconds)
    if (widens && !q.count && !q.problem && longer) {
      longer.checked = true
      return start({widens})
    }
    draw()
    const mayChange = () => !until || q.messages.some(m => waitingRange(q, m))
    while (mayChange() && !q.problem && await pause(q, pollInterval)) await read(q)
  } catch (error) {
    q.problem = error.message
    q.isFinal = error instanceof Rejected && error.status < 500
  }
  if (q !== query || !q.problem) return
  q.isLoading = false
  draw()
  // Messages have been skipped, so the query starts over.
  if (!q.isFinal && await pause(q, retryInterval)) start({seconds})
}

// pause waits, also while the page is hidden, and reports whether a query is still the current one.
async function pause(q, milliseconds) {
  do await new Promise(done => setTimeout(done, milliseconds))
  while (document.hidden && q === query)
  return q === query
}

function iso(time) {
  return new Date(time).toISOString()
}

// read reads the pages of all messages that a query has not seen yet.
async function read(q) {
  const parameters = {topic: q.topic, after: q.end, until: q.until && iso(q.until)}
  if (q.seconds < Infinity) parameters.since = q.until ? iso(q.until - q.seconds * 1000) : `${q.seconds}s`
  do {
    const page = await get('topics/messages', parameters)
    if (q !== query) return
    if (!parameters.before) q.end = page.end
    parameters.before = page.next
    q.problem ??= page.problem && `Some messages can't be read: ${page.problem}`
    q.now = Date.parse(page.time)
    q.reached = page.reached
    q.waiting = page.waiting ?? []
    add(q, page.messages, parameters.after !== undefined)
    draw()
  } while (parameters.before)
}

function add(q, messages, areNew) {
  for (const message of messages) {
    for (const [name, value] of numbers(message)) q.series.add(name, message.time, value)
  }
  q.count += messages.length
  q.series.dropBefore((q.until ?? q.now) - q.seconds * 1000)
  let characters = 0
  const all = areNew ? [...messages, ...q.messages] : [...q.messages, ...messages]
  q.messages = all.sort((a, b) => b.time - a.time).slice(0, maxMessages).filter(m => (characters += (m.text ?? m.base64 ?? '').length) < maxCharacters)
}

function draw() {
  const q = query, {names} = q.series
  options(fieldChoice, names.toSorted((a, b) => notMeasurements.test(a) - notMeasurements.test(b)))
  section.querySelector('figure').hidden = !names.length
  if (names.length) plotValues(section.querySelector('figure'), fieldChoice.value, q.series.points(fieldChoice.value), q.until ? undefined : q.now, zoom)

  form.live.hidden = !q.until
  field(section, 'download').hidden = !q.count
  if (q.count) showDownload(q.topic, q.seconds < Infinity ? iso((q.until ?? q.now) - q.seconds * 1000) : undefined, q.until && iso(q.until))
  showText(field(section, 'error'), q.problem)
  showText(field(section, 'note'), note(q, names))
  showPayload(field(section, 'latest'), q.messages[0])

  const isReading = section.querySelector('.messages [open]') // new messages would push an open one out of the list
  if (!isReading || q.shown?.length !== Math.min(q.rows, q.messages.length)) q.shown = q.messages.slice(0, q.rows)
  list(section.querySelector('.messages'), q.shown, keyOf, 'stored-message', showMessage)
  showText(more, q.messages.length > q.rows && 'Show older messages')
  const unknown = q.shown.find(m => waitingRange(q, m)?.unknown)
  showText(field(section, 'unmarked'), unknown && `Only the gateway that drains ${unknown.stream}/${unknown.partition} can mark the messages that are waiting for the upstream.`)
}

function waitingRange(q, m) {
  return q.waiting.find(w => w.log === m.log && w.from <= m.offset && m.offset < w.to)
}

function keyOf(m) {
  return `${m.log}/${m.offset}/${m.time}`
}

function note(q, names) {
  if (q.isLoading) return `Searching${q.reached ? `, now at ${human.moment(q.reached)}` : ''}… ${human.plural(q.count, 'message')} so far.`
  if (!q.count) return q.problem ? '' : 'No message is stored for this topic in this range.'
  const isCut = q.count > q.messages.length && q.rows >= q.messages.length
  if (isCut) return `The list ends after ${human.plural(q.messages.length, 'message')}. For older ones, set an end time or drag in the plot.`
  return names.length ? '' : 'These messages have no number to plot.'
}

function showMessage(item, m) {
  fill(item, {
    time: `${human.moment(m.time)}.${String(new Date(m.time).getMilliseconds()).padStart(3, '0')}`,
    value: preview(m),
    where: `${human.bytes(m.size)} in ${m.stream}/${m.partition} at offset ${human.count(m.offset)}${m.retain ? ', published with the retain flag' : ''}`,
  })
  const range = waitingRange(query, m)
  field(item, 'waiting').hidden = !range || Boolean(range.unknown)
  item.firstElementChild.ontoggle = () => showPayload(field(item, 'payload'), m)
}

function showPayload(element, m) {
  element.hidden = !m
  if (!m || element.dataset.message === keyOf(m)) return
  element.dataset.message = keyOf(m)
  element.replaceChildren()
  for (const node of format(m)) element.append(node) // there can be more nodes than a call takes arguments
}
