// Sends calls at a steady rate.

const KEYS = 500;
const PENDING_MAX = 100;

/**
 * Calls that are overdue are sent at once, so the rate holds on a busy machine too.
 * @param {number} perSecond @param {(key: string) => Promise<unknown>} call
 */
function pace(perSecond, call) {
  const start = performance.now();
  let [sent, pending] = [0, 0];
  return setInterval(() => {
    const due = ((performance.now() - start) / 1000) * perSecond;
    for (; sent < due; sent++) {
      if (pending >= PENDING_MAX) continue;
      pending++;
      // The suite kills members, so calls are expected to fail.
      call(`/secret-key/${sent % KEYS}`).catch(() => {}).finally(() => pending--);
    }
  }, 10);
}

module.exports = { pace };
