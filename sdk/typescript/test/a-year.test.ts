// The tests of history.test.ts, with a year of messages.
import { testHistoryOf } from "./old-states.js"

testHistoryOf(50_000)
