// The stored messages of one topic: a list, and a plot of a numeric field.

import {choice, choose, setLink, topicChoice} from './address.js'
import {markCurrent} from './age.js'
import {field, fill, list, options, setText, showText} from './dom.js'
import {Rejected} from './server.js'
import {showDownload} from './download.js'
import * as human from './human.js'
import {Messages, newestFirst} from './messages.js'
import {format, preview} from './payload.js'
import {chosenRange, iso, isSelection, select, showRange, wider} from './range.js'
import {plotValues} from './values.js'

const pollInterval = 1000 // milliseconds
const retryInterval = 5000
const firstRows = 10, moreRows = 100
const notMeasurements = /^(t|ts|time|timestamp|seq|n|id)$/i // fields that are not plotted first

const section = document.getElementById('topic')
const fieldChoice = section.querySelector('figure select')
const more = section.querySelector('.more')

let asked      // the topic and the range in the page's address, as text
let running    // the Messages that are being read; replacing them stops that
let shown      // the Messages on the page: the same, or during a retry the previous ones
let isLoading  // the first read of those is not finished
let listed     // the messages in the list
let rows       // how many it may have
let firstField // of the topic; it is plotted unless the address names another

// showTopic shows a topic, or none for null, with the range and the field in the page's address.
export function showTopic(topic) {
  section.hidden = topic === null
  document.getElementById('no-topic').hidden = topic !== null
  document.body.classList.toggle('has-topic', topic !== null)
  if (topic === null) return void (asked = running = shown = undefined)
  const range = chosenRange(), key = JSON.stringify([topic, range])
  if (key === asked) return draw()
  asked = key
  if (topic !== shown?.topic) {
    firstField = undefined
    setText(field(section, 'name'), topic)
    if (section.getBoundingClientRect().top < 0) section.scrollIntoView()
  }
  showText(field(section, 'downloadError'))
  start(topic, range)
}

setLink(section.querySelector('.back'), topicChoice())
fieldChoice.addEventListener('change', () => choose({field: fieldChoice.value}))
more.addEventListener('click', () => {
  rows += moreRows
  draw()
})

function start(topic, range) {
  shown = new Messages(topic, range)
  isLoading = true
  listed = []
  rows = firstRows
  showRange(range)
  markCurrent(section, Infinity)
  draw()
  follow(shown)
}

// follow reads messages until they can't change any more, or others are asked for.
async function follow(messages) {
  running = messages
  let mayRetry = true
  try {
    do await read(messages)
    while (messages.mayChange && !messages.problem && await pause(messages, pollInterval))
  } catch (error) {
    if (messages !== running) return
    messages.problem = shown.problem = error.message
    mayRetry = !(error instanceof Rejected && error.status < 500)
    isLoading = false
    draw()
  }
  // Messages have been skipped, so the search starts over.
  if (messages.problem && mayRetry && await pause(messages, retryInterval)) follow(new Messages(messages.topic, messages.range))
}

// read reads and draws what is new. If the user has chosen no range, an empty one is replaced by the next longer one.
async function read(messages) {
  for await (const _ of messages.read()) {
    if (messages !== running) return
    draw()
  }
  const isEmpty = !messages.count && !messages.problem
  const widens = isLoading && messages.range.isDefault && isEmpty
  if (widens && wider(messages.range)) return start(messages.topic, wider(messages.range))
  shown = messages
  isLoading = false
  markCurrent(section, messages.problem ? retryInterval : messages.mayChange ? pollInterval : Infinity)
  draw()
}

// pause waits, also while the page is hidden, and reports whether the messages are still wanted.
async function pause(messages, milliseconds) {
  do await new Promise(done => setTimeout(done, milliseconds))
  while (document.hidden && messages === running)
  return messages === running
}

function draw() {
  drawPlot()
  drawList()
  field(section, 'download').hidden = !shown.list.length
  if (shown.list.length) showDownload(shown.topic, iso(shown.since), iso(shown.range.until))
  showText(field(section, 'error'), shown.problem)
  showText(field(section, 'note'), note())
  showPayload(field(section, 'latest'), shown.list[0])
}

function plottedField() {
  return choice('field') ?? firstField
}

function drawPlot() {
  const {series, range, since, now} = shown
  const names = series.names.sort((a, b) => notMeasurements.test(a) - notMeasurements.test(b))
  firstField ??= names[0]
  const name = plottedField(), figure = section.querySelector('figure')
  figure.hidden = name === undefined
  options(fieldChoice, figure.hidden || names.includes(name) ? names : [name, ...names])
  if (figure.hidden) return
  fieldChoice.value = name
  const axis = isSelection(range) && range.until ? {from: since, to: range.until} : {end: Math.min(range.until ?? Infinity, now ?? Date.now())}
  plotValues(figure, name, series.points(name, since), {...axis, newest: shown.newest(name), onSelect: select})
}

function drawList() {
  const all = shown.list
  const isHeld = section.querySelector('.messages [open]') && all.length > rows // new messages would push the open one out
  const held = isHeld ? listed.filter(m => m.time >= shown.since) : []
  listed = [...held, ...all.filter(m => !held.length || newestFirst(held.at(-1), m) < 0)].slice(0, rows)
  list(section.querySelector('.messages'), listed, keyOf, 'stored-message', showMessage)
  showText(field(section, 'held'), held.length && keyOf(held[0]) !== keyOf(all[0]) && 'Newer messages are listed when you close the open ones.')
  showText(more, all.length > rows && 'Show older messages')
  const unknown = listed.find(m => shown.waiting(m)?.unknown)
  showText(field(section, 'unmarked'), unknown && `Only the gateway that drains ${unknown.stream}/${unknown.partition} can mark the messages that are waiting for the upstream.`)
}

function keyOf(m) {
  return `${m.log}/${m.offset}/${m.time}`
}

function note() {
  const {length} = shown.list, {names} = shown.series
  if (isLoading) return `Searching${shown.reached ? `, now at ${human.moment(shown.reached)}` : ''}… ${human.plural(shown.count, 'message')} so far.`
  if (!length) return shown.problem ? '' : 'No message is stored for this topic in this range.'
  if (shown.isCut && rows >= length) return `The list ends after ${human.plural(length, 'message')}. For older ones, set an end time or drag in the plot.`
  if (!names.length) return 'These messages have no number to plot.'
  return names.includes(plottedField()) ? '' : `No message in this range has the field ${plottedField()}.`
}

function showMessage(item, m) {
  fill(item, {
    time: human.timeOf(m, human.instant(m.time)),
    value: preview(m),
    where: `${human.bytes(m.size)} in ${m.stream}/${m.partition} at offset ${human.count(m.offset)}${m.retain ? ', published with the retain flag' : ''}`,
  })
  const waiting = shown.waiting(m)
  field(item, 'waiting').hidden = !waiting || Boolean(waiting.unknown)
  item.firstElementChild.ontoggle = () => showPayload(field(item, 'payload'), m)
}

function showPayload(element, m) {
  element.hidden = !m
  if (!m || element.dataset.message === keyOf(m)) return
  element.dataset.message = keyOf(m)
  element.replaceChildren()
  for (const node of format(m)) element.append(node) // there can be more nodes than a call takes arguments
}
