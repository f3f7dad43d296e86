//! The kinds of the batch group: Job and CronJob.

pub mod cron_job;
pub mod indexes;
pub mod job;
