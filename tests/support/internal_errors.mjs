// The client only logs an error in its bookkeeping. Importing this module makes that fail the test.

const log = console.error;

console.error = (message, ...details) => {
  if (message !== "nuntwist: internal error:") return log(message, ...details);
  queueMicrotask(() => {
    throw details[0];
  });
};
