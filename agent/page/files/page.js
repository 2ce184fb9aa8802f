// The page shows the state of all gateways, and on a gateway also the details of each gateway of its site.
// It asks the server for all data; see the Go packages agent/page and agent/status.

import {showText, setText} from './dom.js'
import {get, repeat, Unreachable} from './server.js'
import * as human from './human.js'
import {showProblems} from './problems.js'
import {showGateways} from './gateways.js'
import {showBacklog} from './backlog.js'
import {showDrain} from './drain.js'
import {showGateway} from './gateway.js'
import {allowTail} from './tail.js'

const patience = 3000 // milliseconds until a missing answer is shown

const page = name => document.getElementById(name)

let server = 'The server' // the name of the gateway that serves the page
let answered = new Date() // time of the latest answer
let asked                 // time of the first request since then
let failure               // why there is no answer

async function update() {
  asked ??= Date.now()
  try {
    const view = await get('fleet')
    answered = new Date()
    asked = failure = undefined
    show(view)
  } catch (error) {
    failure = error instanceof Unreachable ? 'does not answer' : `can't show the gateways: ${error.message}`
  }
  showConnection()
}

function show(view) {
  server = view.gateway ?? 'cistern fleet'
  const problems = view.problems.filter(p => p.severity !== 'info').length
  document.title = `${problems ? `(${problems}) ` : ''}${view.site ?? 'All sites'} · Cistern`
  setText(page('site'), view.site ?? 'all sites')
  setText(page('summary'), view.summary.text)
  page('summary').classList.toggle('well', view.summary.well)
  showText(page('reported-by'), view.reported_by && `Reported by ${view.reported_by}.`)
  showProblems(view)
  showGateways(view)
  showBacklog(view)
  if (view.gateway) {
    showDrain(view)
    showGateway(view)
    allowTail()
  }
}

// showConnection shows since when the server has not answered.
function showConnection() {
  const isLost = failure || asked && Date.now() - asked > patience
  const time = human.clock(answered)
  setText(page('connection'), isLost ? 'no answer' : time)
  page('connection').classList.toggle('lost', Boolean(isLost))
  document.body.classList.toggle('stale', Boolean(isLost))
  showText(page('unreachable'), isLost && `${server} ${failure ?? 'does not answer'}, since ${time}. The page shows the state of that time.`)
}

repeat(1000, update)
setInterval(showConnection, 1000)
