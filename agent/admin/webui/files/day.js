// The messages of the last day, and the current backlog.

import {fill, list} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'
import {plot} from './plot.js'

const minBacklogAge = 60 // seconds after which a stream with a backlog is listed

const section = document.getElementById('day')

let latest  // the fleet.View that is shown
let history // the fleet.History of its site
let update  // asks for that at once

export function showDay(view) {
  const isOther = latest?.site !== view.site
  latest = view
  section.hidden = !view.total.gateways
  if (!update) update = repeat(60_000, getHistory)
  else if (isOther) {
    history = undefined
    update()
  }
  draw()

  const streams = view.site ? view.sites.flatMap(s => s.streams).filter(s => s.backlog.oldest_seconds >= minBacklogAge) : []
  list(section.querySelector('tbody'), streams, s => s.name, 'stream-row', (row, {name, backlog}) => fill(row, {
    name, records: human.count(backlog.records), bytes: human.bytes(backlog.bytes), oldest: human.seconds(backlog.oldest_seconds),
  }))
}

async function getHistory() {
  const site = latest.site
  try {
    const response = await get('fleet/history', {site})
    if (site === latest.site) history = response
    draw()
  } catch {
    // the header already shows that the server does not respond
  }
}

// draw draws the history, with the present as its last point.
function draw() {
  if (!history) return
  const {rates, backlog} = latest.total
  const now = Math.max(Date.parse(latest.time) / 1000, history.times.at(-1) + 1)
  plot(section.querySelector('figure'), [
    [...history.times, now], [...history.records, backlog.records], [...history.in, rates.received], [...history.out, rates.drained],
  ])
}
