# frozen_string_literal: true

# Runs Sidekiq's cells. Each job goes to the queues `worker` and `backlog`, which the cells of those names consume.
require "sidekiq"

$stdout.sync = true
SENTINELS = ENV.fetch("LOAD_SENTINEL").split(",").map do |address|
  host, port = address.split(":")
  { host:, port: Integer(port) }
end
OPTIONS = { url: "redis://cache", password: ENV.fetch("LOAD_PASSWORD"), role: :master, sentinels: SENTINELS }.freeze
Sidekiq.configure_server { |config| config.redis = OPTIONS.dup }
Sidekiq.configure_client { |config| config.redis = OPTIONS.dup }

class Note
  include Sidekiq::Worker

  def perform(queue, number) = print("sidekiq/sentinel/#{queue} ok #{number}\n")
end

def enqueue(name)
  1.step do |number|
    sleep 0.05
    %w[worker backlog].each { |queue| Note.set(queue:).perform_async(queue, number) }
    print "#{name} ok #{number}\n"
  rescue StandardError => e
    print "#{name} error #{e.class}: #{e.message}\n"
  end
end

if $PROGRAM_NAME == __FILE__
  ARGV.each do |name|
    work = name.split("/").last
    work == "enqueue" ? Thread.new { enqueue(name) } : spawn("sidekiq", "-r", __FILE__, "-c", "2", "-q", work)
  end
  $stdin.read
end
