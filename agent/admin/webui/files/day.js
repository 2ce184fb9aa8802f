// The traffic of up to a day, and the current backlog.

import {choice, choose} from './address.js'
import {markCurrent} from './age.js'
import {fill, list} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'
import {plot} from './plot.js'

const minBacklogAge = 60 // seconds after which a stream with a backlog is listed
const historyInterval = 5000 // milliseconds; fleet.SiteStep

const section = document.getElementById('day')
const ranges = document.querySelectorAll('#ranges button')

let latest  // the fleet.View that is shown
let history // the fleet.History of its site
let update  // asks for that at once

for (const button of ranges) button.addEventListener('click', () => choose({traffic: button.value}))
addEventListener('hashchange', () => latest && draw())

export function showDay(view) {
  const isOther = latest?.site !== view.site
  latest = view
  section.hidden = !view.total.gateways
  if (!update) update = repeat(historyInterval, getHistory)
  else if (isOther) {
    history = undefined
    update()
  }
  draw()

  const streams = view.site ? view.sites.flatMap(s => s.streams).filter(s => s.backlog.oldest_seconds >= minBacklogAge) : []
  list(section.querySelector('tbody'), streams, s => s.name, 'stream-row', (row, {name, backlog}) => fill(row, {
    name, records: human.backlog(backlog) + (view.total.last_known || view.total.outdated ? ' (last known)' : ''), bytes: (backlog.at_most ? '≤ ' : '') + human.bytes(backlog.bytes),
    oldest: human.seconds(backlog.oldest_seconds),
  }))
}

async function getHistory() {
  const site = latest.site
  try {
    const response = await get('fleet/history', {site})
    if (site !== latest.site) return
    history = response
    markCurrent(section, historyInterval)
    draw()
  } catch {
    // the section shows its age
  }
}

// draw plots the range in the page's address, or else all of the history.
function draw() {
  const chosen = [...ranges].find(button => button.value === choice('traffic'))?.value ?? ''
  for (const button of ranges) button.ariaPressed = button.value === chosen
  plot(section.querySelector('figure'), history, Number(chosen), latest.total.backlog, latest.gateway ? 'now' : 'recent average')
}
