// Each part of the page asks for its own data, so each says when that is no longer current.

import {field, showText} from './dom.js'
import {maxAge} from './server.js'
import * as human from './human.js'

const responses = new Map() // by section: the time of its last response, and how often it asks

// markCurrent notes that a section shows a new response, and asks again after interval milliseconds. Once the next one is
// overdue, the section turns gray, and its field asOf shows the time.
export function markCurrent(section, interval) {
  responses.set(section, {time: Date.now(), interval})
  showAges()
}

// isOutdated reports whether a response from this time is older than any would be if the server answered promptly.
export function isOutdated(time, interval) {
  return Math.abs(Date.now() - time) > maxAge(interval) // the clock may have been set back
}

function showAges() {
  for (const [section, {time, interval}] of responses) {
    const isOld = isOutdated(time, interval)
    section.classList.toggle('outdated', isOld)
    showText(field(section, 'asOf'), isOld && `as of ${human.moment(time)}`)
  }
}

setInterval(showAges, 1000)
document.addEventListener('visibilitychange', showAges)
