-- Argo CD health check for Clusters, Topics, Users, Mirrors and Tables, based on their status conditions.
-- Argo CD passes the resource as `obj` (Lua 5.1 with only the string, table and math libraries).
local health = {status = "Progressing", message = "waiting for the operator"}
local status = obj.status
if obj.metadata.deletionTimestamp ~= nil then
  health.message = "is being deleted"
  return health
end
if status == nil or status.conditions == nil or status.observedGeneration ~= obj.metadata.generation then
  return health
end
local found = {}
for _, condition in ipairs(status.conditions) do
  found[condition.type] = condition
end
local ready, reconciling, stalled = found["Ready"], found["Reconciling"], found["Stalled"]
if stalled ~= nil and stalled.status == "True" then
  -- This state persists until a user intervenes.
  health.status = "Degraded"
  health.message = stalled.message
elseif ready ~= nil and ready.reason == "Suspended" then
  health.status = "Suspended"
  health.message = ready.message
elseif ready ~= nil and ready.status == "True" then
  -- Clients are also served during rolling restarts and partition moves.
  health.status = "Healthy"
  health.message = ready.message
elseif ready ~= nil and ready.status == "False" and (reconciling == nil or reconciling.status ~= "True") then
  health.status = "Degraded"
  health.message = ready.message
elseif ready ~= nil then
  health.message = ready.message
end
return health
